package kind

import (
	"context"
	"errors"
	"os"
	"strings"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/noproxy"
)

// startPrivateEngine starts this package's Docker engine unless it is running, and returns it with its node image.
func startPrivateEngine(ctx context.Context, b *artifacts.Builder, set artifacts.Set) (dockerEngine, string, error) {
	if err := noproxy.Exempt(uplinkSubnet); err != nil {
		return dockerEngine{}, "", err
	}
	d, err := startDaemon(ctx, b, set)
	if err != nil {
		return dockerEngine{}, "", err
	}
	image, err := nodeImage(ctx, b, set, d)
	return d.engine(), image, err
}

// DownTestCluster deletes the tests' cluster from the private engine. It does nothing if that engine is not running.
func DownTestCluster(ctx context.Context, b *artifacts.Builder) error {
	if _, running := runningDaemon(); !running {
		return nil
	}
	program, err := b.Program(ctx, "kind")
	if err != nil {
		return err
	}
	return deletePrivateCluster(ctx, b, program, TestClusterName)
}

// deletePrivateCluster deletes a cluster that Up created, and stops the engine after its last cluster.
func deletePrivateCluster(ctx context.Context, b *artifacts.Builder, program, name string) error {
	unlock, err := lockRunDir()
	if err != nil {
		return err
	}
	defer unlock()
	d, running := runningDaemon()
	if !running {
		return nil
	}
	kubeconfig := kubeconfigPath(name)
	if err := deleteCluster(ctx, d.engine(), program, name, kubeconfig); err != nil {
		return err
	}
	left, err := listClusters(ctx, d.engine(), program)
	if err := errors.Join(err, os.RemoveAll(kubeconfig), os.RemoveAll(kubeconfig+".lock")); err != nil {
		return err
	}
	if len(left) > 0 {
		b.Logf("the engine stays for %s", strings.Join(left, ", "))
		return nil
	}
	return d.stop(ctx)
}
