// Command kind implements `make kind`: it creates or deletes a kind cluster that runs Kith.
//
//	go run ./cmd/kind up [-config FILE] [-name NAME] [-cni kith|none] [-image IMAGE]
//	go run ./cmd/kind down [-name NAME]
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/progress"
	"github.com/kithnet/kith/e2e/kind"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "kind:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	if len(args) == 0 {
		return fmt.Errorf("up or down?")
	}
	root, err := artifacts.RepoRoot()
	if err != nil {
		return err
	}
	flags := flag.NewFlagSet("kind "+args[0], flag.ContinueOnError)
	name := flags.String("name", "kith", "the cluster's name")
	config := flags.String("config", filepath.Join(root, "deploy", "kind", "cluster.yaml"), "kind's configuration `file`")
	cni := flags.String("cni", "kith", "`kith`, or none to leave it to you")
	image := flags.String("image", "", "the node `image` (default: that of the pinned kind version)")
	if err := flags.Parse(args[1:]); err != nil {
		return err
	}
	out := progress.New(os.Stderr)
	defer out.Stop()
	builder, err := artifacts.New(out)
	if err != nil {
		return err
	}
	switch args[0] {
	case "up":
		return createCluster(ctx, builder, upOptions{name: *name, config: *config, cni: *cni, image: *image, root: root})
	case "down":
		return kind.Down(ctx, builder, *name)
	}
	return fmt.Errorf("%q is neither up nor down", args[0])
}

type upOptions struct{ name, config, cni, image, root string }

func createCluster(ctx context.Context, builder *artifacts.Builder, r upOptions) error {
	if r.cni != "kith" && r.cni != "none" {
		return fmt.Errorf("cni %q is neither kith nor none", r.cni)
	}
	cluster, err := kind.QuickStart(ctx, builder, r.name, r.config, r.image)
	if err != nil {
		return err
	}
	if r.cni == "kith" {
		image, err := builder.BuildKithImage(ctx)
		if err != nil {
			return err
		}
		builder.Logf("installing Kith")
		if err := cluster.Install(ctx, image, filepath.Join(r.root, "build", "kith.yaml")); err != nil {
			return err
		}
	}
	if cluster.Kubeconfig() == "" {
		builder.Logf("the cluster is up, and kubectl's current context is kind-%s; delete it with make kind-down", r.name)
		return nil
	}
	builder.Logf("the cluster is up")
	for _, variable := range cluster.Environment() {
		name, value, _ := strings.Cut(variable, "=")
		fmt.Printf("export %s='%s'\n", name, strings.ReplaceAll(value, "'", `'\''`))
	}
	return nil
}
