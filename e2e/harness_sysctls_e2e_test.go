//go:build e2e

package e2e

import (
	"maps"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/node"
)

// TestHostSysctlsAreUnchanged checks that the nodes' kubelets do not modify the host's sysctls. It also checks that the
// files are masked by tmpfs mounts, because a host that already has the kubelet's values would show no change.
//
//kith:ci
func TestHostSysctlsAreUnchanged(t *testing.T) {
	now, err := node.ReadKubeletSysctls()
	if err != nil {
		t.Fatal(err)
	}
	if !maps.Equal(now, sharedCluster.sysctls) {
		t.Errorf("the host's sysctls changed from %q to %q", sharedCluster.sysctls, now)
	}
	for path := range now {
		out, err := sharedCluster.ExecOutput(sharedCluster.Members[0].Name, "stat", "--file-system", "--format=%T", path)
		if err != nil || strings.TrimSpace(out) != "tmpfs" {
			t.Errorf("%s in a node is on %q (%v), want tmpfs", path, out, err)
		}
	}
}
