//go:build kernel

package plugin

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/containernetworking/cni/libcni"

	"github.com/kithnet/kith/internal/kithtest"
)

// mountSmallDisks mounts a small tmpfs on each of the node's given directories. It returns functions that fill the
// disks and free the space again.
func (n *testNode) mountSmallDisks(t *testing.T, dirs ...string) (fill, free func()) {
	t.Helper()
	n.stopAgent(t, syscall.SIGTERM)
	for _, dir := range dirs {
		runCommand(t, "mount", "-t", "tmpfs", "-o", "size=64k", "none", filepath.Join(n.dir, dir))
		t.Cleanup(func() { runCommand(t, "umount", "-l", filepath.Join(n.dir, dir)) })
	}
	n.startAgent(t)
	fill = func() {
		for _, dir := range dirs {
			if err := os.WriteFile(filepath.Join(n.dir, dir, "filler"), make([]byte, 1<<17), 0o600); !errors.Is(err, syscall.ENOSPC) {
				t.Fatalf("fill %s: got %v, want ENOSPC", dir, err)
			}
		}
	}
	return fill, func() {
		for _, dir := range dirs {
			must(t, os.Remove(filepath.Join(n.dir, dir, "filler")))
		}
	}
}

// TestDelAndGCSucceedOnAFullDisk checks that deletions are not lost while the IPAM directory is full. The test keeps
// the pods' network namespaces alive, so that the restarted agent can learn of the deletions only from its own records.
func TestDelAndGCSucceedOnAFullDisk(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	fill, free := n.mountSmallDisks(t, "ipam")
	deleted, deferred := n.addPod(t, "aaa", kithtest.Sandbox(t)), n.addPod(t, "bbb", kithtest.Sandbox(t))
	n.addPod(t, "ccc", kithtest.Sandbox(t))
	fill()
	n.stopAgent(t, syscall.SIGKILL)
	must(t, n.runtime.DelNetworkList(t.Context(), n.confList, deferred))
	n.startAgent(t)
	must(t, n.runtime.DelNetworkList(t.Context(), n.confList, deleted))
	withoutCache := libcni.NewCNIConfigWithCacheDir(n.runtime.Path, t.TempDir(), nil)
	must(t, withoutCache.GCNetworkList(t.Context(), n.confList, gcOfEveryPod()))
	n.stopAgent(t, syscall.SIGKILL)
	free()
	n.startAgent(t)
	if left := n.leakedState(t); left != "" {
		t.Errorf("got leftovers, want none:\n%s", left)
	}
}

func TestDelSucceedsWithoutAnAgentOnAFullRunDirectory(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.1.0")
	fill, _ := n.mountSmallDisks(t, "run")
	runCommand(t, "mount", "-t", "tmpfs", "none", "/run")
	runCommand(t, "ip", "netns", "add", "pod")
	conf := n.addPod(t, "aaa", "/run/netns/pod")
	fill()
	n.stopAgent(t, syscall.SIGKILL)
	must(t, n.runtime.DelNetworkList(t.Context(), n.confList, conf))
	runCommand(t, "ip", "netns", "delete", "pod")
	kithtest.Eventually(t, "the veth is deleted with the sandbox", func() bool { return !strings.Contains(runCommand(t, "ip", "link"), "kith-") })
	n.startAgent(t)
	if left := n.leakedState(t); left != "" {
		t.Errorf("got leftovers, want none:\n%s", left)
	}
}

func awaitPodReachesNode(t *testing.T, netns, after string) {
	t.Helper()
	for _, address := range []string{"192.0.2.1", "2001:db8::1"} {
		kithtest.Eventually(t, "the pod reaches "+address+" after "+after, func() bool {
			return exec.Command("nsenter", "--net="+netns, "ping", "-c1", "-W0.2", address).Run() == nil
		})
	}
}

func TestPodKeepsItsNetworkWhenItsMACAddressChanges(t *testing.T) {
	if !reexecInNamespaces(t) {
		return
	}
	n := newTestNode(t, "1.0.0")
	runCommand(t, "go", "build", "-o", filepath.Join(n.runtime.Path[0], "tuning"), "github.com/containernetworking/plugins/plugins/meta/tuning")
	list, err := libcni.NetworkConfFromBytes([]byte(`{"cniVersion":"1.0.0","name":"kith","plugins":[` +
		string(n.confList.Plugins[0].Bytes) + `,{"type":"tuning","mac":"02:00:00:00:00:01","dataDir":"` + t.TempDir() + `"}]}`))
	must(t, err)
	conf := newRuntimeConf("aaa", kithtest.Sandbox(t))
	_, err = n.runtime.AddNetworkList(t.Context(), list, conf)
	must(t, err)
	must(t, n.runtime.CheckNetworkList(t.Context(), list, conf))
	awaitPodReachesNode(t, conf.NetNS, "the tuning plugin")
	for _, script := range []string{
		"ip link set eth0 address 02:00:00:00:00:02",
		// Set the same address again, which also flushes the pod's neighbor entries.
		"ip link set eth0 address 02:00:00:00:00:02",
		"ip link set eth0 down; ip link set eth0 address 02:00:00:00:00:03; ip link set eth0 up",
		// Only the first of these can be repaired by an inspection that a link change has triggered.
		"ip neigh flush dev eth0 nud all",
		"ip neigh flush dev eth0 nud all",
		"ip -4 neigh del 169.254.1.1 dev eth0",
		"ip -6 neigh del fe80::1 dev eth0",
	} {
		runInNetns(t, conf.NetNS, "sh", "-ec", script)
		awaitPodReachesNode(t, conf.NetNS, script)
	}
	n.stopAgent(t, syscall.SIGKILL)
	runInNetns(t, conf.NetNS, "ip", "link", "set", "eth0", "address", "02:00:00:00:00:04")
	n.startAgent(t)
	awaitPodReachesNode(t, conf.NetNS, "a change while the agent was down")
	if got := runInNetns(t, conf.NetNS, "ip", "link", "show", "eth0"); !strings.Contains(got, "02:00:00:00:00:04") {
		t.Errorf("got %s, want the MAC address that the pod set", got)
	}
}
