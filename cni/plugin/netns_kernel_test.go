//go:build kernel

package plugin

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/containernetworking/cni/pkg/types"

	"github.com/kithnet/kith/internal/kithtest"
)

// TestAddBindMountsNamespacesHiddenFromAgent checks ADD, CHECK and DEL for namespace paths that the agent cannot open.
// The agent runs as in its container: it has its own /proc, and receives the node's mounts only under /run.
func TestAddBindMountsNamespacesHiddenFromAgent(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	n.stopAgent(t, syscall.SIGTERM)
	runCommand(t, "mount", "--no-mtab", "--make-shared", "-t", "tmpfs", "tmpfs", "/run")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	n.startAgentCommand(t, exec.Command("unshare", "--pid", "--kill-child", "--mount-proc", "--propagation=slave", self))
	pause := exec.Command("sleep", "600")
	pause.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	if err := pause.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = pause.Process.Kill(), pause.Wait() }()

	for _, path := range []string{fmt.Sprintf("/proc/%d/ns/net", pause.Process.Pid), kithtest.Sandbox(t)} {
		pod := n.addPod(t, "aaa", path)
		runInNetns(t, path, "ping", "-c1", "-W20", "192.0.2.1")
		if _, err := n.runtime.AddNetworkList(t.Context(), n.confList, pod); err == nil {
			t.Errorf("a second ADD in %s succeeded", path)
		}
		if err := n.runtime.CheckNetworkList(t.Context(), n.confList, pod); err != nil {
			t.Errorf("CHECK in %s: %v", path, err)
		}
		pod.NetNS = "" // cri-dockerd passes no namespace path once the sandbox has exited
		if err := n.runtime.DelNetworkList(t.Context(), n.confList, pod); err != nil {
			t.Errorf("DEL in %s: %v", path, err)
		}
	}
	if _, err := n.runtime.AddNetworkList(t.Context(), n.confList, newRuntimeConf("bbb", "/proc/0/ns/net")); cniErrorCode(t, err) != types.ErrInvalidNetNS {
		t.Errorf("ADD for a process that does not exist: %v", err)
	}
	if left, err := os.ReadDir(netnsDir); err != nil || len(left) > 0 {
		t.Errorf("left in %s: %v, %v", netnsDir, left, err)
	}
}
