//go:build kernel

package wireguard_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/wireguard"
)

// TestDevicesGetGroupAndGROTimeout covers new devices, and existing ones without these settings. The node's sysfs is
// mounted read-only, as in a container.
//
//kith:guest
func TestDevicesGetGroupAndGROTimeout(t *testing.T) {
	l := newTestNetwork(t, 1500)
	l.requireMode(wireguard.Kernel)
	n, sysfs := l.addNode(overlay.IPv4), t.TempDir()
	do := func(what string, f func() error) {
		t.Helper()
		var err error
		if n.do(func() { err = f() }); err != nil {
			t.Fatalf("%s: %v", what, err)
		}
	}
	do("mount sysfs", func() error {
		return errors.Join(unix.Mount("sysfs", sysfs, "sysfs", 0, ""), unix.Mount("", sysfs, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY, ""))
	})
	defer unix.Unmount(sysfs, 0)
	for _, kind := range []string{"new", "existing"} {
		n.reconcile()
		for _, device := range n.devices {
			for setting, want := range map[string]int64{"netdev_group": overlay.LaneGroup, "gro_flush_timeout": wireguard.GROTimeout.Nanoseconds()} {
				if got, err := os.ReadFile(filepath.Join(sysfs, "class/net", device, setting)); string(got) != fmt.Sprintln(want) {
					t.Errorf("%s of the %s device: got %q and %v, want %d", setting, kind, got, err, want)
				}
			}
			do("remove the settings", func() error {
				link := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: device}}
				return errors.Join(netlink.LinkSetGroup(link, 0), wireguard.SetGROTimeout(device, 0))
			})
		}
	}
}
