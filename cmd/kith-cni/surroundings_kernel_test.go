//go:build kernel

package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/containernetworking/cni/libcni"

	"github.com/kithnet/kith/kithtest"
)

// mountSmallDisks mounts a small tmpfs on each of the node's given directories. It returns functions that fill the
// disks and free the space again.
func (n *node) onSmallDisk(t *testing.T, dirs ...string) (fill, free func()) {
	t.Helper()
	n.stop(t, syscall.SIGTERM)
	for _, dir := range dirs {
		run(t, "mount", "-t", "tmpfs", "-o", "size=64k", "none", filepath.Join(n.dir, dir))
		t.Cleanup(func() { run(t, "umount", "-l", filepath.Join(n.dir, dir)) })
	}
	n.start(t)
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

// TestDelAndGCSucceedOnAFullDisk checks that deletions are not lost while the IPAM directory is full. The sandboxes
// outlive the agent's restarts, so only the agent's own records show that the attachments were deleted.
func TestDelAndGCSucceedOnAFullDisk(t *testing.T) {
	if !isolated(t) {
		return
	}
	n := newNode(t, "1.1.0")
	fill, free := n.onSmallDisk(t, "ipam")
	deleted, deferred := n.add(t, "aaa", kithtest.Sandbox(t)), n.add(t, "bbb", kithtest.Sandbox(t))
	n.add(t, "ccc", kithtest.Sandbox(t))
	fill()
	n.stop(t, syscall.SIGKILL)
	must(t, n.runtime.DelNetworkList(t.Context(), n.list, deferred))
	n.start(t)
	must(t, n.runtime.DelNetworkList(t.Context(), n.list, deleted))
	withoutCache := libcni.NewCNIConfigWithCacheDir(n.runtime.Path, t.TempDir(), nil)
	must(t, withoutCache.GCNetworkList(t.Context(), n.list, &libcni.GCArgs{}))
	n.stop(t, syscall.SIGKILL)
	free()
	n.start(t)
	if left := n.left(t); left != "" {
		t.Errorf("got leftovers, want none:\n%s", left)
	}
}

func TestDelSucceedsWithoutAnAgentOnAFullRunDirectory(t *testing.T) {
	if !isolated(t) {
		return
	}
	n := newNode(t, "1.1.0")
	fill, _ := n.onSmallDisk(t, "run")
	run(t, "mount", "-t", "tmpfs", "none", "/run")
	run(t, "ip", "netns", "add", "pod")
	conf := n.add(t, "aaa", "/run/netns/pod")
	fill()
	n.stop(t, syscall.SIGKILL)
	must(t, n.runtime.DelNetworkList(t.Context(), n.list, conf))
	run(t, "ip", "netns", "delete", "pod")
	kithtest.Eventually(t, "the veth is deleted with the sandbox", func() bool { return !strings.Contains(run(t, "ip", "link"), "kith-") })
	n.start(t)
	if left := n.left(t); left != "" {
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
	if !isolated(t) {
		return
	}
	n := newNode(t, "1.0.0")
	run(t, "go", "build", "-o", filepath.Join(n.runtime.Path[0], "tuning"), "github.com/containernetworking/plugins/plugins/meta/tuning")
	list, err := libcni.NetworkConfFromBytes([]byte(`{"cniVersion":"1.0.0","name":"kith","plugins":[` +
		string(n.list.Plugins[0].Bytes) + `,{"type":"tuning","mac":"02:00:00:00:00:01","dataDir":"` + t.TempDir() + `"}]}`))
	must(t, err)
	conf := runtimeConf("aaa", kithtest.Sandbox(t))
	_, err = n.runtime.AddNetworkList(t.Context(), list, conf)
	must(t, err)
	must(t, n.runtime.CheckNetworkList(t.Context(), list, conf))
	awaitPodReachesNode(t, conf.NetNS, "the tuning plugin")
	for _, script := range []string{
		"ip link set eth0 address 02:00:00:00:00:02",
		// the kernel flushes the neighbors even if the address is the same
		"ip link set eth0 address 02:00:00:00:00:02",
		"ip link set eth0 down; ip link set eth0 address 02:00:00:00:00:03; ip link set eth0 up",
		"ip neigh flush dev eth0 nud all",
	} {
		within(t, conf.NetNS, "sh", "-ec", script)
		awaitPodReachesNode(t, conf.NetNS, script)
	}
	n.stop(t, syscall.SIGKILL)
	within(t, conf.NetNS, "ip", "link", "set", "eth0", "address", "02:00:00:00:00:04")
	n.start(t)
	awaitPodReachesNode(t, conf.NetNS, "a change while the agent was down")
	if got := within(t, conf.NetNS, "ip", "link", "show", "eth0"); !strings.Contains(got, "02:00:00:00:00:04") {
		t.Errorf("got %s, want the MAC address that the pod set", got)
	}
}
