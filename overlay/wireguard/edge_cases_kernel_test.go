//go:build kernel

package wireguard_test

import (
	"context"
	"net"
	"os"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/wireguard"
)

func TestLargeTCPTransfersSucceedAtAnyUnderlayMTU(t *testing.T) {
	for _, family := range []overlay.Family{overlay.IPv4, overlay.IPv6} {
		for _, mtu := range []int{1280, 1500, 9000} {
			t.Run(family.String()+" "+mtuLabel(mtu), func(t *testing.T) {
				l := newTestNetwork(t, mtu)
				a, b := l.addNode(family), l.addNode(family)
				l.reconcile()
				size := 2 << 20
				if l.mode == wireguard.Kernel {
					size = 256 << 10
				}
				for _, cidr := range b.object.PodCIDRs {
					transferTCP(t, a, b, podAddr(cidr), size)
				}
			})
		}
	}
}

func mtuLabel(mtu int) string {
	return map[int]string{1280: "small", 1500: "usual", 9000: "jumbo"}[mtu]
}

func TestApplyFailsWhilePortIsInUseAndThenRecovers(t *testing.T) {
	l := newTestNetwork(t, 1500)
	a, b := l.addNode(overlay.IPv4), l.addNode(overlay.IPv4)
	b.startEchoServers()
	b.reconcile()
	var squatter *net.UDPConn
	a.do(func() {
		var err error
		if squatter, err = net.ListenUDP("udp", &net.UDPAddr{Port: 51820}); err != nil {
			t.Errorf("take the port: %v", err)
		}
	})
	a.awaitDevices()
	var err error
	plan := a.plan()
	a.do(func() { err = a.dev.Apply(context.Background(), plan) })
	if err == nil {
		t.Error("Apply succeeded although the port is in use")
	}
	squatter.Close()
	a.reconcile()
	mustReach(t, a, podAddr(b.object.PodCIDRs[0]))
}

func TestLeftoverTUNDeviceIsReplaced(t *testing.T) {
	l := newTestNetwork(t, 1500)
	l.requireMode(wireguard.Kernel)
	n := l.addNode(overlay.IPv4)
	n.do(func() {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = n.devices[0]
		if err := netlink.LinkAdd(&netlink.Tuntap{LinkAttrs: attrs, Mode: netlink.TUNTAP_MODE_TUN}); err != nil {
			t.Errorf("make TUN: %v", err)
		}
	})
	n.reconcile()
}

func TestForeignDeviceIsLeftAlone(t *testing.T) {
	l := newTestNetwork(t, 1500)
	n := l.addNode(overlay.IPv4)
	n.setDeviceNames("kx")
	n.process = nil
	n.openDevice()
	n.do(func() {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = n.devices[0]
		if err := netlink.LinkAdd(&netlink.Bridge{LinkAttrs: attrs}); err != nil {
			t.Errorf("make bridge: %v", err)
		}
	})
	plan := n.plan()
	var err error
	n.do(func() { err = n.dev.Apply(context.Background(), plan) })
	if err == nil {
		t.Error("Apply succeeded although a foreign device has the same name")
	}
	n.do(func() {
		if _, err := netlink.LinkByName(n.devices[0]); err != nil {
			t.Errorf("the foreign device was deleted: %v", err)
		}
	})
}

func TestUnderlayMTUReturnsLinkMTU(t *testing.T) {
	l := newTestNetwork(t, 1450)
	n := l.addNode(overlay.IPv4)
	n.do(func() {
		mtu, err := wireguard.UnderlayMTU(n.object.InternalIPs[0])
		if err != nil || mtu != 1450 {
			t.Errorf("got underlay MTU %d, %v, want 1450", mtu, err)
		}
	})
}

func TestReversePathFilterIsOff(t *testing.T) {
	l := newTestNetwork(t, 1500)
	n := l.addNode(overlay.IPv4)
	n.reconcile()
	n.do(func() {
		value, err := os.ReadFile("/proc/sys/net/ipv4/conf/" + n.devices[1] + "/rp_filter")
		if err != nil || string(value) == "1\n" {
			t.Errorf("rp_filter of the device: %q, %v", value, err)
		}
		if err := writeNetSysctl("ipv4/conf/"+n.devices[1]+"/rp_filter", "2"); err != nil {
			t.Error(err)
		}
	})
	if plan := n.plan(); !plan.Empty() {
		t.Errorf("got a plan that reverts systemd's loose rp_filter:\n%s", plan)
	}
}
