//go:build kernel

package plugin

import (
	"syscall"
	"testing"

	"github.com/containernetworking/cni/pkg/types"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
)

func TestStatusWithoutAgentDependsOnKernelState(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	expect := func(state string, code uint) {
		t.Helper()
		if err := n.runtime.GetStatusNetworkList(t.Context(), n.confList); cniErrorCode(t, err) != code {
			t.Errorf("STATUS %s: got %v, want code %d", state, err, code)
		}
	}
	pod := n.addPod(t, "aaa", kithtest.Sandbox(t))
	n.stopAgent(t, syscall.SIGKILL)
	expect("with a running pod", 0)
	runInNetns(t, pod.NetNS, "ip", "link", "del", "eth0")
	expect("after a reboot", types.ErrPluginNotAvailable)
	runCommand(t, "ip", "link", "add", compile.Devices[0], "type", "veth")
	runCommand(t, "nft", "add", "table", "inet", "kith")
	expect("before the mesh is configured", types.ErrPluginNotAvailable)
	runCommand(t, "ip", "addr", "add", "10.1.0.1/32", "dev", compile.Devices[0])
	expect("of a configured node without pods", 0)
	runCommand(t, "nft", "delete", "table", "inet", "kith")
	expect("without the policy table", types.ErrPluginNotAvailable)
}
