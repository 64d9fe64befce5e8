//go:build e2e

package versions

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/matrix"
)

func TestKithWorksOnEachKubernetesRelease(t *testing.T) {
	for _, minor := range artifacts.KubernetesMinors() {
		spec := matrix.Spec("versions")
		spec.Variant.Kubernetes = minor
		if spec.Variant.Version() == artifacts.KubernetesVersion {
			continue // all other tests run this release
		}
		if minor < "1.33" { // the release in which the nftables mode became stable
			spec.Proxy = cluster.IPTables
		}
		var row matrix.Environment
		if minor == artifacts.KubernetesMinors()[0] {
			// Older releases delete a namespace's policies before its pods, and their watch cache advances differently.
			row.Finally = orderingTest("Flips|NamespaceEnds")
		}
		t.Run(minor, func(t *testing.T) {
			c := fixture.StartForInstaller(t, spec)
			checkComponentVersions(c)
			matrix.Run(c, row)
		})
	}
}

// checkComponentVersions asks the running API server, kubelet and kube-proxy for their versions.
func checkComponentVersions(c *fixture.Cluster) {
	for component, got := range map[string]string{
		"API server": c.MustKubectl("get", "--raw", "/version"),
		"kubelet":    c.MustKubectl("get", "node", c.NodeName(1), "-o", "jsonpath={.status.nodeInfo.kubeletVersion}"),
		"kube-proxy": c.RunOnNode(1, "curl -sS http://127.0.0.1:10249/metrics | grep ^kubernetes_build_info"),
	} {
		if want := c.Variant.Version(); !strings.Contains(got, want) {
			c.T.Fatalf("version of the %s: got %s, want %s", component, got, want)
		}
	}
}

// orderingTest returns a step that runs the main suite's test of pod starts, label changes and policy changes under
// traffic, at its short length. subtests is a regular expression.
func orderingTest(subtests string) func(*fixture.Cluster) {
	const name = "TestDeniedTrafficHasNoOpenWindowDuringClusterChanges"
	return func(c *fixture.Cluster) {
		out := fixture.RunCommand(c.T, c.Builder.Module, []string{"KITH_E2E_CLUSTER=" + c.Name, "KITH_SCALE=1"},
			"go", "test", "-tags=e2e", "-vet=off", "-count=1", "-timeout=45m", "-v", "-run=^"+name+"$/("+subtests+")", ".")
		c.T.Log(out)
		c.Must(fixture.Contains(out, "--- PASS: "+name+"/"))
		c.AwaitTerminatingNamespaces()
	}
}
