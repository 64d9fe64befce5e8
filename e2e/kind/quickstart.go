package kind

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/kithnet/kith/e2e/artifacts"
)

// QuickStart creates a cluster on the user's Docker engine unless it exists, and makes it the current context of the
// user's kubeconfig. It needs no root, and builds only kind. An empty image selects kind's public node image.
//
// If the engine or the image is unavailable, root on Linux gets a cluster from Up instead.
func QuickStart(ctx context.Context, b *artifacts.Builder, name, configFile, image string) (*Cluster, error) {
	c := &Cluster{Name: name, engine: userEngine()}
	fallBack := func(err error) (*Cluster, error) {
		if !canStartEngine() || image != "" || ctx.Err() != nil {
			return nil, err
		}
		b.Logf("%v", err)
		b.Logf("building a node image for a private Docker engine instead")
		return Up(ctx, b, name, configFile)
	}
	err := c.engine.check(ctx)
	if err != nil {
		return fallBack(err)
	}
	if c.kindPath, err = b.Program(ctx, "kind"); err != nil {
		return nil, err
	}
	existing, err := listClusters(ctx, c.engine, c.kindPath)
	if err != nil {
		return nil, err
	}
	if slices.Contains(existing, name) {
		b.Logf("using the existing kind cluster %s; to change its configuration, run make kind-down first", name)
		_, err := c.engine.runKind(ctx, c.kindPath, "export", "kubeconfig", "--name", name)
		return c, err
	}
	selected := cmp.Or(image, publicImage)
	if _, err := c.engine.runDocker(ctx, "image", "inspect", selected); err != nil {
		b.Logf("pulling %s", selected)
		if _, err := c.engine.runDocker(ctx, "pull", selected); err != nil {
			return fallBack(fmt.Errorf("pull the node image: %w", err))
		}
	}
	b.Logf("creating kind cluster %s", name)
	if err := c.create(ctx, configFile, selected); err != nil {
		return nil, fmt.Errorf("kind cluster %s: %w", name, err)
	}
	return c, nil
}
