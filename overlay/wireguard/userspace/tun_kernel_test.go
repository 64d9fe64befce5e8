//go:build kernel

package userspace

import (
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// TestOpenTUNExplainsDeniedOrMissingDevice checks the errors for a container that may not open /dev/net/tun, and for
// one that cannot create it.
func TestOpenTUNExplainsDeniedOrMissingDevice(t *testing.T) {
	for name, c := range map[string]struct {
		flags uintptr
		node  bool
		want  string
	}{
		"refused": {unix.MS_NODEV, true, "open /dev/net/tun: permission denied: the container runtime denies access to TUN"},
		"absent":  {unix.MS_RDONLY, false, "make /dev/net/tun: read-only file system: the node has no TUN"},
	} {
		failed := make(chan error, 1)
		go func() {
			// Never unlock, so that the thread exits together with its mount namespace.
			runtime.LockOSThread()
			failed <- openTUNWithMountFlags(c.flags, c.node)
		}()
		if err := <-failed; err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
}

// openTUNWithMountFlags mounts a tmpfs with the given flags on /dev/net, optionally creates the device node, and
// returns the error from openTUN.
func openTUNWithMountFlags(flags uintptr, node bool) error {
	dir := filepath.Dir(tunDevicePath)
	if err := unix.Unshare(unix.CLONE_NEWNS | unix.CLONE_FS); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	if err := unix.Mount("tmpfs", dir, "tmpfs", flags, ""); err != nil {
		return err
	}
	if node {
		if err := unix.Mknod(tunDevicePath, unix.S_IFCHR|0o600, int(unix.Mkdev(tunMajor, tunMinor))); err != nil {
			return err
		}
	}
	dev, err := openTUN("kithtest")
	if err == nil {
		_ = dev.Close()
	}
	return err
}
