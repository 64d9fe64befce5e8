//go:build kernel

package kithtest

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
)

func TestNoThreadIsLeftInSandboxNamespace(t *testing.T) {
	sandbox, err := os.Stat(Sandbox(t))
	if err != nil {
		t.Fatal(err)
	}
	threads, err := filepath.Glob("/proc/self/task/*/ns/net")
	if err != nil || len(threads) == 0 {
		t.Fatalf("threads: %v, %v", threads, err)
	}
	for _, thread := range threads {
		if ns, err := os.Stat(thread); err == nil && os.SameFile(ns, sandbox) {
			t.Errorf("%s is the sandbox", thread)
		}
	}
}

func TestSandboxCleanupDeletesVeths(t *testing.T) {
	node, err := netlink.NewHandleAt(NewNamespace(t))
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	// Keep a handle to the pod's namespace open, so that the kernel cannot destroy it and delete the veths by itself.
	pod := netns.None()
	defer pod.Close()
	t.Run("pod", func(t *testing.T) {
		if pod, err = netns.GetFromPath(Sandbox(t)); err != nil {
			t.Fatal(err)
		}
		for _, pair := range []*netlink.Veth{
			{LinkAttrs: netlink.LinkAttrs{Name: "host0"}, PeerName: "eth0", PeerNamespace: netlink.NsFd(pod)},
			{LinkAttrs: netlink.LinkAttrs{Name: "inner0", Namespace: netlink.NsFd(pod)}, PeerName: "inner1", PeerNamespace: netlink.NsFd(pod)},
		} {
			if err := node.LinkAdd(pair); err != nil {
				t.Fatal(err)
			}
		}
	})
	if _, err := node.LinkByName("host0"); err == nil {
		t.Error("the node still has the sandbox's veth")
	}
}
