// Command kith-echo runs in the pods of `kith test`. By default it is the echo server. With the argument "ask" it is
// the client, which reads its requests from standard input, or from a second argument if there is one.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/kithnet/kith/internal/echo"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "kith-echo:", err)
		if errors.Is(err, echo.ErrNoConnection) {
			os.Exit(echo.ExitNoConnection)
		}
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	if len(os.Args) > 2 && os.Args[1] == "ask" {
		return echo.Check(ctx, os.Args[2])
	}
	if len(os.Args) > 1 && os.Args[1] == "ask" {
		return echo.Client(ctx, os.Stdin, os.Stdout)
	}
	name, err := os.Hostname()
	if err != nil {
		return err
	}
	return echo.Serve(ctx, name)
}
