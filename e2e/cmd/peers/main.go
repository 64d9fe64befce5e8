// Command peers benchmarks Kith against other NetworkPolicy agents, and prints a Markdown table.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/peers"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	runs := flag.Int("runs", 5, "how often all are measured")
	limit := flag.Duration("for", 40*time.Minute, "no further run begins that would end later")
	without := flag.String("without", "", "agents that are not measured: kith-agent,netpol,kube-router")
	flag.Parse()
	if err := run(ctx, *runs, *limit, strings.Split(*without, ",")); err != nil {
		fmt.Fprintln(os.Stderr, "peers:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, runs int, limit time.Duration, without []string) (err error) {
	if os.Geteuid() != 0 {
		return errors.New("namespaces and mounts need root")
	}
	// Raise GOMAXPROCS, because the load generators block in system calls. With spare processors (Ps), the Go scheduler
	// does not take the P of a blocked thread away.
	runtime.GOMAXPROCS(32)
	builder, err := artifacts.New(os.Stderr)
	if err != nil {
		return err
	}
	lab, err := peers.Up(ctx, builder, without)
	defer func() { err = errors.Join(err, lab.Down()) }()
	if err != nil {
		return err
	}
	table, err := lab.Run(ctx, runs, limit)
	if err != nil {
		return err
	}
	return table.Write(os.Stdout)
}
