// Command scale measures real agents in large simulated clusters, and prints a Markdown table.
package main

import (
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

	"github.com/kithnet/kith/e2e/internal/scale"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "scale:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	if len(os.Args) == 3 && os.Args[1] == scale.ChildCommand {
		return scale.ChildMain(ctx, os.Args[2], os.Stdout)
	}
	var o scale.Options
	sizes := flag.String("nodes", "100,1000", "comma-separated cluster sizes")
	flag.Float64Var(&o.Pods, "pods", 30, "pods per node, up to 200")
	flag.Float64Var(&o.Policies, "policies", 30, "NetworkPolicies per node")
	flag.IntVar(&o.Agents, "agents", 2, "nodes that run a real agent")
	flag.IntVar(&o.Rounds, "rounds", 3, "maximum repetitions of each measurement")
	flag.DurationVar(&o.RepeatFor, "repeat-for", 15*time.Second, "time after which a measurement is not repeated again")
	repeatUntil := flag.Duration("repeat-until", 5*time.Minute, "time into the whole run after which the remaining measurements run once")
	flag.DurationVar(&o.Timeout, "timeout", 10*time.Minute, "time limit for each size")
	flag.StringVar(&o.Phases, "phases", "", "regular expression that selects among: "+strings.Join(scale.PhaseNames(), ", "))
	flag.StringVar(&o.Kubernetes, "kubernetes", "", "minor `release` of the API server, such as 1.32; older releases need micromamba")
	flag.StringVar(&o.Agent, "agent", "", "absolute path of a kith-agent to measure instead of the checkout's")
	flag.StringVar(&o.CLI, "cli", "", "absolute path of a kith to measure instead of the checkout's")
	flag.StringVar(&o.Output, "output", "", "`directory` for logs and for profiles of the first agent; profiling adds CPU time")
	flag.Parse()
	o.RepeatUntil = time.Now().Add(*repeatUntil)
	for size := range strings.SplitSeq(*sizes, ",") {
		n, err := strconv.Atoi(size)
		if err != nil {
			return fmt.Errorf("parse -nodes: %w", err)
		}
		o.Sizes = append(o.Sizes, n)
	}
	if os.Geteuid() != 0 {
		return errors.New("namespaces and mounts need root")
	}
	return scale.Run(ctx, o, os.Stdout)
}
