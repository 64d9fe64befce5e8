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
	unpack := flag.String("unpack", "", "`directory` into which the packages are extracted")
	release := flag.String("release", "", "with -unpack: the `name` of the release of Debian that they are of, if it is not this machine's")
	nodes := flag.Bool("nodes", false, "add the packages that every cluster needs")
	harness := flag.Bool("harness", false, "add every package that the cluster and guest tests install")
	flag.Parse()
	names := flag.Args()
	if *nodes {
		names = append(names, artifacts.NodePackages()...)
	}
	if *harness {
		names = append(names, harnessPackages()...)
	}
	if err := run(ctx, *unpack, *release, names); err != nil {
		fmt.Fprintln(os.Stderr, "packages:", err)
		os.Exit(1)
	}
}

// harnessPackages returns the packages for nodes, for the race detector, for guests and for test images.
func harnessPackages() []string {
	return append(artifacts.NodePackages(), "gcc", "libc6-dev", "wireguard-tools",
		"qemu-system-arm", "qemu-system-x86", "xz-utils", "e2fsprogs", "netbase", "ipset", "wget")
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
