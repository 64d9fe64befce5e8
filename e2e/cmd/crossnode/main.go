// Command crossnode times traffic between pods on two nodes, for Kith and bare WireGuard, and prints Markdown tables.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/peers"
)

func main() {
	var benchmark peers.CrossNode
	flag.DurationVar(&benchmark.Duration, "for", 150*time.Second, "how long to measure, after the cluster is ready")
	flag.StringVar(&benchmark.Release, "release", "", "also measure the release with this `commit`, such as 426e4e5e")
	idle := flag.Bool("idle", false, "send no traffic, and compare the agent's CPU time and wake-ups with those of -release")
	flag.Parse()
	measure := benchmark.Run
	if *idle {
		measure = benchmark.RunIdle
	}
	if err := run(measure); err != nil {
		fmt.Fprintln(os.Stderr, "crossnode:", err)
		os.Exit(1)
	}
}

func run(measure func(context.Context, *artifacts.Builder, io.Writer) error) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if os.Geteuid() != 0 {
		return errors.New("namespaces and mounts need root")
	}
	// The load generators block in system calls. With spare processors (Ps), the Go scheduler does not take the P of a
	// blocked thread away.
	runtime.GOMAXPROCS(32)
	builder, err := artifacts.New(os.Stderr)
	if err != nil {
		return err
	}
	return measure(ctx, builder, os.Stdout)
}
