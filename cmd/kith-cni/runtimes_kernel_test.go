//go:build kernel

package main

import (
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/kithnet/kith/kithtest"

	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/cni/pkg/types"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/conflist"
)

// newNodeWithDelegates returns a node with the real portmap and bandwidth plugins, whose runtime uses the agent's
// conflist. It also returns the conflist's path.
func newNodeWithDelegates(t *testing.T) (n *testNode, file string) {
	t.Helper()
	n = newTestNode(t, "1.1.0")
	bin, dir, socket := n.runtime.Path[0], t.TempDir(), filepath.Join(n.dir, "run", "agent.sock")
	for name, plugin := range map[string]string{cni.Portmap: "portmap", cni.Bandwidth: "bandwidth"} {
		runCommand(t, "go", "build", "-o", filepath.Join(bin, name), "github.com/containernetworking/plugins/plugins/meta/"+plugin)
	}
	if err := conflist.Write(dir, socket); err != nil {
		t.Fatal(err)
	}
	n.confList = agentConfList(t, socket)
	n.confList.DisableCheck = false
	return n, filepath.Join(dir, conflist.FileName)
}

// TestConflistWorksWithOldAndNewRuntimes checks that the conflist works for runtimes that know only CNI 1.0.0, that
// runtimes with CNI 1.1.0 get GC and STATUS, and that an attachment survives an upgrade of the runtime.
func TestConflistWorksWithOldAndNewRuntimes(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n, file := newNodeWithDelegates(t)
	old, cache := filepath.Join(t.TempDir(), "runtime"), t.TempDir()
	runCommand(t, "go", "-C", "testdata/runtime", "build", "-o", old, ".")
	n.runtime = libcni.NewCNIConfigWithCacheDir(n.runtime.Path, cache, nil)
	netns := map[string]string{"aaa": kithtest.Sandbox(t), "bbb": kithtest.Sandbox(t)}
	runOldRuntime := func(operation, id, want string) {
		t.Helper()
		out, err := exec.Command(old, operation, file, n.runtime.Path[0], cache, id, netns[id]).CombinedOutput()
		if err != nil || string(out) != want {
			t.Errorf("%s by libcni 1.1.2: %v\n%s", operation, err, out)
		}
	}
	runOldRuntime("ADD", "aaa", "list 1.0.0\nresult 1.0.0\n")
	runOldRuntime("ADD", "bbb", "list 1.0.0\nresult 1.0.0\n")
	runCommand(t, "ping", "-c1", "-W20", "10.1.0.2")
	runOldRuntime("CHECK", "aaa", "list 1.0.0\n")
	runOldRuntime("DEL", "aaa", "list 1.0.0\n")
	runOldRuntime("DEL", "aaa", "list 1.0.0\n")
	n.checkUpgradedRuntime(t, netns["bbb"], netns["aaa"])
	if left := n.leakedState(t); left != "" {
		t.Error(left)
	}
}

// checkUpgradedRuntime runs all CNI operations with the current libcni, on a node where an older runtime attached the
// container "bbb" in attachedNetns. It adds a new pod in freeNetns.
func (n *testNode) checkUpgradedRuntime(t *testing.T, attachedNetns, freeNetns string) {
	t.Helper()
	oldPod := newRuntimeConf("bbb", attachedNetns)
	if err := n.runtime.CheckNetworkList(t.Context(), n.confList, oldPod); err != nil {
		t.Errorf("CHECK of an attachment from libcni 1.1.2: %v", err)
	}
	newPod := newRuntimeConf("ccc", freeNetns)
	result, err := n.runtime.AddNetworkList(t.Context(), n.confList, newPod)
	if err != nil || result.Version() != "1.1.0" {
		t.Fatalf("ADD: %v %v", result, err)
	}
	valid := []types.GCAttachment{{ContainerID: "bbb", IfName: "eth0"}, {ContainerID: "ccc", IfName: "eth0"}}
	if err := n.runtime.GCNetworkList(t.Context(), n.confList, &libcni.GCArgs{ValidAttachments: valid}); err != nil {
		t.Errorf("GC: %v", err)
	}
	if err := n.runtime.GetStatusNetworkList(t.Context(), n.confList); err != nil {
		t.Errorf("STATUS: %v", err)
	}
	for _, conf := range []*libcni.RuntimeConf{oldPod, newPod} {
		if err := n.runtime.CheckNetworkList(t.Context(), n.confList, conf); err != nil {
			t.Errorf("CHECK %s: %v", conf.ContainerID, err)
		}
		if err := n.runtime.DelNetworkList(t.Context(), n.confList, conf); err != nil {
			t.Errorf("DEL %s: %v", conf.ContainerID, err)
		}
	}
	n.stopAgent(t, syscall.SIGTERM)
	if err := n.runtime.GetStatusNetworkList(t.Context(), n.confList); cniErrorCode(t, err) != types.ErrPluginNotAvailable {
		t.Errorf("STATUS without an agent: %v", err)
	}
	n.startAgent(t)
}
