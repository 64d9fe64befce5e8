//go:build kernel

package kithtest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nldump"
)

// NewNamespace creates a network namespace with the kernel's default sysctls, which is released when the test ends.
func NewNamespace(t testing.TB) netns.NsHandle {
	t.Helper()
	if os.Getuid() != 0 {
		t.Fatal("kernel tests need root")
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	original, err := netns.Get()
	if err != nil {
		t.Fatal(err)
	}
	defer original.Close()
	ns, err := netns.New()
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(ResetInheritedSysctls(), netns.Set(original)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ns.Close() })
	return ns
}

// InNamespace runs do in a network namespace, on a locked OS thread.
func InNamespace(t testing.TB, ns netns.NsHandle, do func()) {
	t.Helper()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	original, err := netns.Get()
	if err != nil {
		t.Fatal(err)
	}
	defer original.Close()
	if err := netns.Set(ns); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := netns.Set(original); err != nil {
			panic(err) // otherwise the thread would be reused in the wrong namespace
		}
	}()
	do()
}

// Sandbox creates a network namespace, bind-mounts it on a file as a container runtime does, and returns the file's
// path. Its veth pairs are deleted before the next test starts.
func Sandbox(t testing.TB) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "netns")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	ns := NewNamespace(t)
	if err := unix.Mount(fmt.Sprintf("/proc/self/fd/%d", int(ns)), path, "", unix.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := deleteVeths(ns); err != nil {
			t.Errorf("delete the veth pairs of %s: %v", path, err)
		}
		_ = unix.Unmount(path, unix.MNT_DETACH)
	})
	return path
}

// deleteVeths deletes the veth pairs in ns, so that the names of their peers in other namespaces can be reused
// immediately. The kernel would delete them too, but only asynchronously after the namespace is released.
func deleteVeths(ns netns.NsHandle) error {
	h, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer h.Close()
	links, err := nldump.Retry(h.LinkList)
	if err != nil {
		return err
	}
	for _, link := range links {
		if link.Type() != "veth" {
			continue
		}
		// Ignore ENODEV, which means that the link was already deleted together with its peer.
		if err := h.LinkDel(link); err != nil && !errors.Is(err, unix.ENODEV) {
			return err
		}
	}
	return nil
}
