// Command demo starts a three-node cluster, installs Kith, demonstrates policies, and finally summarizes the packets
// captured between the nodes. It removes the cluster afterward unless KEEP=1. If KITH_E2E_CLUSTER names a running
// cluster, the demo uses it and skips the installation and removal. KITH_E2E_NODES sets another number of nodes.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/demo"
	"github.com/kithnet/kith/e2e/internal/progress"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "demo:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	if os.Geteuid() != 0 {
		return errors.New("namespaces and mounts need root")
	}
	out := progress.New(os.Stdout)
	defer out.Stop()
	builder, err := artifacts.New(out)
	if err != nil {
		return err
	}
	dir := filepath.Join(builder.Cache, "run")
	if name := os.Getenv("KITH_E2E_CLUSTER"); name != "" {
		c, err := cluster.Open(dir, name, out)
		if err != nil {
			return err
		}
		return runWithCapture(ctx, c, builder, func() error { return nil })
	}
	set, archive, err := builder.DemoSet(ctx)
	if err != nil {
		return err
	}
	nodes, err := strconv.Atoi(cmp.Or(os.Getenv("KITH_E2E_NODES"), "3"))
	if err != nil {
		return fmt.Errorf("KITH_E2E_NODES: %w", err)
	}
	spec := cluster.Spec{Name: "lab", Nodes: nodes, CNI: cluster.Kith, Stack: cluster.IPv4}
	if !keepCluster() {
		spec.Owner = cluster.CurrentProcess()
	}
	fmt.Fprintf(out, "\nStarting a cluster of %d nodes without a CNI plugin, then applying deploy/kith.yaml with encryptNodes: true\n", spec.Nodes)
	c, err := cluster.Up(ctx, dir, spec, set, out)
	if err == nil {
		err = runWithCapture(ctx, c, builder, func() error {
			return c.InstallWithConfig(ctx, archive, filepath.Join(filepath.Dir(builder.Module), "deploy", "kith.yaml"), "encryptNodes: true", "flows: {history: true}")
		})
	}
	if c == nil {
		return err
	}
	if err != nil && ctx.Err() == nil {
		err = errors.Join(err, saveLogs(ctx, c, filepath.Dir(builder.Module)))
	}
	return errors.Join(err, finishCluster(c, cliPath(builder)))
}

// runWithCapture runs install and the demo while it captures underlay packets, and then prints the results.
func runWithCapture(ctx context.Context, c *cluster.Cluster, builder *artifacts.Builder, install func() error) error {
	capture, err := c.Capture()
	if err != nil {
		return err
	}
	if err := install(); err != nil {
		return err
	}
	mismatches, err := runDemo(ctx, c, builder.Progress)
	if err != nil {
		return err
	}
	return errors.Join(reportMismatches(mismatches), checkEncryption(capture), printStatus(ctx, c, cliPath(builder)))
}

func runDemo(ctx context.Context, c *cluster.Cluster, out io.Writer) (mismatches int, err error) {
	d := demo.Demo{Cluster: c, Out: out}
	if _, err := unix.IoctlGetTermios(int(os.Stdout.Fd()), unix.TCGETS); err == nil && os.Getenv("NO_COLOR") == "" {
		d.Colors = demo.ANSIColors()
	}
	return d.Run(ctx)
}

// finishCluster removes the cluster or, with KEEP=1, prints how to use it and remove it later.
func finishCluster(c *cluster.Cluster, kith string) error {
	if !keepCluster() {
		return c.Down()
	}
	export, err := c.ShellExports(kith)
	fmt.Printf("\nThe cluster is running:\n  %s\nRemove it with: make cluster-down\n", export)
	return err
}

func cliPath(b *artifacts.Builder) string {
	return filepath.Join(filepath.Dir(b.Module), "build", "image", "kith")
}

func keepCluster() bool { return os.Getenv("KEEP") == "1" }
