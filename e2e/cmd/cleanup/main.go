// Command cleanup takes down the clusters that interrupted or crashed tests have left behind. It leaves the clusters of
// running tests, of make cluster-up and of make kind.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/kind"
)

func main() {
	if err := run(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, "cleanup:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	builder, err := artifacts.New(os.Stderr)
	if err != nil {
		return err
	}
	return errors.Join(
		cluster.RemoveAllAbandoned(filepath.Join(builder.Cache, "run"), os.Stderr),
		cluster.IfNameIsFree(kind.TestLockDir, kind.TestClusterName, func() error { return kind.DownTestCluster(ctx, builder) }),
	)
}
