//go:build kernel

package plugin

import (
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"

	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/cni/pkg/types"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/conflist"
	"github.com/kithnet/kith/cni/conflist/conflisttest"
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
	conflisttest.Write(t, dir, socket)
	n.confList = agentConfList(t, socket)
	n.confList.DisableCheck = false
	return n, filepath.Join(dir, conflist.FileName)
}

// TestConflistWorksWithOldAndNewRuntimes checks that the conflist works for runtimes that know only CNI 1.0.0, that
// runtimes with CNI 1.1.0 get STATUS, and that an attachment survives an upgrade of the runtime.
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
	n.confList.DisableGC = false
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

// TestPodsStartBehindThinMultusOnOldRuntime puts a script between libcni 1.1.2 and Kith. Like thin Multus 4.2, the
// script calls Kith with the version that the current libcni selects from the list, and returns the result unconverted.
func TestPodsStartBehindThinMultusOnOldRuntime(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	earlierPod := n.addPod(t, "aaa", kithtest.Sandbox(t))
	reconciler := &conflist.Reconciler{Log: slog.New(slog.DiscardHandler), Dir: t.TempDir(), Socket: filepath.Join(n.dir, "run", "agent.sock")}
	reconciler.Runtime = func() string { return "containerd://1.7.27" }
	done := make(chan error)
	go func() { done <- reconciler.Run(t.Context()) }()
	t.Cleanup(func() { <-done })
	kithtest.Eventually(t, "the list is written", func() bool {
		n.confList, _ = libcni.NetworkConfFromFile(filepath.Join(reconciler.Dir, conflist.FileName))
		return n.confList != nil
	})
	bin := n.runtime.Path[0]
	old, file := filepath.Join(bin, "runtime"), filepath.Join(bin, "multus.conflist")
	runCommand(t, "go", "-C", "testdata/runtime", "build", "-o", old, ".")
	conf := fmt.Sprintf(`{"cniVersion":%q,"name":"kith","type":"kith-cni","socket":%q}`, n.confList.CNIVersion, reconciler.Socket)
	must(t, os.WriteFile(filepath.Join(bin, "multus"), []byte("#!/bin/sh\necho '"+conf+"' | $CNI_PATH/kith-cni\n"), 0o755))
	must(t, os.WriteFile(file, []byte(`{"cniVersion":"1.0.0","name":"multus","plugins":[{"type":"multus"}]}`), 0o644))
	runCommand(t, old, "ADD", file, bin, t.TempDir(), "bbb", kithtest.Sandbox(t))
	runCommand(t, "ping", "-c1", "-W20", "10.1.0.3")
	// The earlier pod's cached result has a version that the list no longer offers.
	runCommand(t, "ping", "-c1", "-W20", "10.1.0.2")
	must(t, n.runtime.DelNetworkList(t.Context(), n.confList, earlierPod))
}
