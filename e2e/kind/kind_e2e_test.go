//go:build e2e

package kind_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/kind"
)

const (
	clusterName = "kith-e2e"
	podSubnet   = "192.168.0.0/16"
)

// TestQuickStartWorksOnKind installs Kith on a dual-stack kind cluster with the README's commands, follows the first
// guides, and checks basic pod networking.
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
	cluster, err := kind.Up(ctx, builder, clusterName, withCustomPodSubnet(t, filepath.Join(deploy, "kind", "dual-stack.yaml")))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			saveClusterState(t, cluster, filepath.Join(filepath.Dir(builder.Module), "build", "logs", "kind-cluster.log"))
		}
	})
	checkSealed(t, cluster)
	followGuides(t, cluster)
	basics.Run(t, cluster, filepath.Join(filepath.Dir(image), "image", "kith"))
}

// withCustomPodSubnet returns a copy of a kind configuration with pods in podSubnet, as in many kubeadm guides.
// The clusters of package cluster cover kind's default subnets.
func withCustomPodSubnet(t *testing.T, config string) string {
	text, err := os.ReadFile(config)
	before, after, found := strings.Cut(string(text), "networking:\n")
	if !found {
		t.Fatalf("%s has no networking section (%v)", config, err)
	}
	edited := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(edited, []byte(before+"networking:\n  podSubnet: "+podSubnet+",fd00:192:168::/56\n"+after), 0o600); err != nil {
		t.Fatal(err)
	}
	return edited
}

// checkSealed checks that the engine's network namespace routes only to its own links, and not through the host.
func checkSealed(t *testing.T, cluster *kind.Cluster) {
	routes, err := cluster.Shell(t.Context(), "", "docker run --rm --network host --entrypoint sh "+artifacts.AgnhostImage+" -ec 'ip -4 route; ip -6 route'")
	if err != nil || routes == "" || strings.Contains(routes, " via ") {
		t.Fatalf("want only directly connected routes in the engine's namespace, got (%v):\n%s", err, routes)
	}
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
