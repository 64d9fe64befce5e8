//go:build e2e

package kind_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/kind"
)

const clusterName = "kith-e2e"

// TestQuickStartWorksOnKind installs Kith on a dual-stack kind cluster with the README's commands, and checks basic pod
// networking.
func TestQuickStartWorksOnKind(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Fatal("this test makes namespaces and mounts: run it as root")
	}
	ctx := t.Context()
	builder, err := artifacts.New(os.Stderr)
	if err != nil {
		t.Fatal(err)
	}
	image, err := builder.Kith(ctx)
	if err != nil {
		t.Fatal(err)
	}
	deploy := filepath.Join(filepath.Dir(builder.Module), "deploy")
	down := func() {
		if err := kind.Down(context.Background(), builder, clusterName); err != nil {
			t.Errorf("take the cluster down: %v", err)
		}
	}
	down() // remove any cluster that a killed test left behind
	t.Cleanup(down)
	cluster, err := kind.Up(ctx, builder, clusterName, filepath.Join(deploy, "kind", "dual-stack.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			saveClusterState(t, cluster, filepath.Join(filepath.Dir(builder.Module), "build", "logs", "kind-cluster.log"))
		}
	})
	runQuickStart(t, cluster, filepath.Dir(builder.Module))
	basics.Run(t, cluster, filepath.Join(filepath.Dir(image), "image", "kith"))
}

// saveClusterState writes the cluster's state to a file rather than to the log, so that the test's output ends with the
// failed assertion.
func saveClusterState(t *testing.T, cluster *kind.Cluster, file string) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var text []byte
	for _, args := range [][]string{
		{"get", "nodes,pods,events", "--all-namespaces", "--output=wide"},
		{"-n", "kith-system", "describe", "pods"},
		{"-n", "kith-system", "logs", "daemonset/kith", "--all-containers", "--all-pods", "--prefix", "--tail=200"},
	} {
		out, err := cluster.Kubectl(ctx, args...)
		text = fmt.Appendf(text, "kubectl %v (%v)\n%s\n", args, err, out)
	}
	t.Logf("the cluster's state is in %s (%v)", file, errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, text, 0o644)))
}
