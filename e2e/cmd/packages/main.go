// Command packages installs the given Debian packages, unless they are already installed. With -unpack, it extracts
// them into a directory instead of installing them.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/debian"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	unpack := flag.String("unpack", "", "`folder` in which the packages are laid out")
	release := flag.String("release", "", "with -unpack: the `name` of the release of Debian that they are of, if it is not this machine's")
	flag.Parse()
	if err := run(ctx, *unpack, *release, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "packages:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, dir, release string, names []string) error {
	if dir != "" && release != "" {
		return debian.UnpackRelease(ctx, dir, release, names...)
	}
	if dir != "" {
		return debian.UnpackAll(ctx, dir, names...)
	}
	builder, err := artifacts.New(os.Stderr)
	if err != nil {
		return err
	}
	return builder.EnsurePackages(ctx, names...)
}
