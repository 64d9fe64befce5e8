// Command meshscale measures meshes of real agents, or one real agent among simulated peers, and prints a Markdown table.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/kithnet/kith/e2e/internal/meshscale"
	"github.com/kithnet/kith/e2e/internal/scale"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "meshscale:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	if len(os.Args) == 3 && os.Args[1] == scale.ChildCommand {
		return meshscale.ChildMain(ctx, os.Args[2], os.Stdout)
	}
	var o meshscale.Options
	sizes := flag.String("nodes", "", "comma-separated mesh sizes; 50 real nodes saturate two cores (default 6,12,25, or 50,250 with -simulate)")
	flag.BoolVar(&o.Simulate, "simulate", false, "measure one real agent among simulated peers, in an old cluster; the phases are idle, join and pods")
	flag.StringVar(&o.Compare, "compare", "", "a `commit` to measure after the checkout, such as a release")
	flag.DurationVar(&o.Timeout, "timeout", 15*time.Minute, "time limit for each size")
	flag.StringVar(&o.Agent, "agent", "", "absolute path of a kith-agent to measure instead of the checkout's")
	flag.StringVar(&o.Output, "output", "", "`directory` for logs and for profiles of the first agent; profiling adds CPU time")
	flag.StringVar(&o.Phases, "phases", "", "regular expression that selects what follows the cold start: join, idle, rotation, partition")
	flag.Parse()
	defaultSizes := "6,12,25"
	if o.Simulate {
		defaultSizes = "50,250"
	}
	for size := range strings.SplitSeq(cmp.Or(*sizes, defaultSizes), ",") {
		n, err := strconv.Atoi(size)
		if err != nil {
			return fmt.Errorf("parse -nodes: %w", err)
		}
		o.Sizes = append(o.Sizes, n)
	}
	if os.Geteuid() != 0 {
		return errors.New("namespaces and mounts need root")
	}
	return meshscale.Run(ctx, o, os.Stdout)
}
