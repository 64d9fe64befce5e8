// Command image builds Kith's container image without a container engine. It writes build/kith-image.tar for this
// machine's architecture or, with -index, build/kith-image-index.tar for amd64 and arm64.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"

	"github.com/kithnet/kith/e2e/artifacts"
)

func main() {
	index := flag.Bool("index", false, "for amd64 and arm64 in one index")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	build := (*artifacts.Builder).BuildKithImage
	if *index {
		build = (*artifacts.Builder).BuildKithIndex
	}
	if err := run(ctx, build); err != nil {
		fmt.Fprintln(os.Stderr, "image:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, build func(*artifacts.Builder, context.Context) (string, error)) error {
	builder, err := artifacts.New(os.Stderr)
	if err != nil {
		return err
	}
	_, err = build(builder, ctx)
	return err
}
