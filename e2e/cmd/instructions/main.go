// Command instructions counts the instructions of traffic between two nodes, with Kith, flannel and kube-router.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/kithnet/kith/e2e/internal/instructions"
	"github.com/kithnet/kith/e2e/internal/scale"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "instructions:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	if len(os.Args) == 3 && os.Args[1] == scale.ChildCommand {
		return instructions.ChildMain(ctx, os.Args[2], os.Stdout)
	}
	var o instructions.Options
	flag.StringVar(&o.Kernel, "kernel", "6.12", "the guest's `version` of Linux")
	flag.StringVar(&o.Benchmarks, "bench", "CrossNode", "`pattern` of the benchmarks to run")
	flag.IntVar(&o.Runs, "runs", 5, "`number` of runs of each benchmark")
	flag.Parse()
	if os.Geteuid() != 0 {
		return errors.New("namespaces and mounts need root")
	}
	return instructions.Run(ctx, o, os.Stdout)
}
