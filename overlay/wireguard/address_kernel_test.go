//go:build kernel

package wireguard_test

import (
	"errors"
	"net/netip"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/wireguard"
)

// TestInterfaceAddressesAndSourceIPsMatchKernel checks that Addresses returns each IP with its interface, except IPVS
// Service IPs, and that SourceTo returns the IP of the outgoing interface.
func TestInterfaceAddressesAndSourceIPsMatchKernel(t *testing.T) {
	newNetnsThread(t).do(func() {
		err := errors.Join(addBridgeAddress("eth0", "192.0.2.1/24"), addBridgeAddress("eth1", "10.50.0.2/24"), addBridgeAddress("eth1", "2001:db8::2/64"),
			addBridgeAddress("kube-ipvs0", "10.96.0.1/32"), addDeviceRoute("eth1", "198.51.100.1/32"))
		if err != nil {
			t.Error(err)
			return
		}
		here := wireguard.Interfaces{}
		all, err := here.Addresses()
		for _, want := range []overlay.InterfaceAddr{
			{Interface: "eth0", Addr: netip.MustParseAddr("192.0.2.1")}, {Interface: "eth1", Addr: netip.MustParseAddr("10.50.0.2")},
			{Interface: "eth1", Addr: netip.MustParseAddr("2001:db8::2")},
		} {
			if !slices.Contains(all, want) {
				t.Errorf("%v (%v) without %v", all, err, want)
			}
		}
		if slices.ContainsFunc(all, func(p overlay.InterfaceAddr) bool { return p.Interface == "kube-ipvs0" }) {
			t.Errorf("a Service's address is among %v", all)
		}
		for to, want := range map[string]string{"192.0.2.9": "192.0.2.1", "198.51.100.1": "10.50.0.2"} {
			if got, err := here.SourceTo(netip.MustParseAddr(to)); err != nil || got.String() != want {
				t.Errorf("to %s from %v (%v), want %s", to, got, err, want)
			}
		}
		if got, err := here.SourceTo(netip.MustParseAddr("203.0.113.1")); err == nil {
			t.Errorf("got source %v for an unroutable IP, want an error", got)
		}
	})
}

// TestCachedAddressListFollowsKernelChanges checks that the cached address list gains a new IP, and loses the IP when
// its interface is deleted.
func TestCachedAddressListFollowsKernelChanges(t *testing.T) {
	l := newTestNetwork(t, 1500)
	n := l.addNode(overlay.IPv4)
	here := n.dev.Interfaces()
	for _, step := range []struct {
		change func() error
		listed bool
	}{
		{func() error { return nil }, false},
		{func() error { return addBridgeAddress("eth9", "10.50.0.2/24") }, true},
		{func() error { return netlink.LinkDel(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "eth9"}}) }, false},
	} {
		var err error
		if n.do(func() { err = step.change() }); err != nil {
			t.Fatal(err)
		}
		kithtest.Eventually(t, "the cached list matches the kernel", func() bool {
			var all []overlay.InterfaceAddr
			n.do(func() { all, err = here.Addresses() })
			return err == nil && slices.Contains(all, overlay.InterfaceAddr{Interface: "eth9", Addr: netip.MustParseAddr("10.50.0.2")}) == step.listed
		})
	}
}

// addBridgeAddress assigns an address to the named interface, creating it as a bridge if needed.
func addBridgeAddress(name, address string) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		link = &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: name}}
		if err := netlink.LinkAdd(link); err != nil {
			return err
		}
	}
	addr, err := netlink.ParseAddr(address)
	if err != nil {
		return err
	}
	return errors.Join(netlink.AddrAdd(link, addr), netlink.LinkSetUp(link))
}

func addDeviceRoute(name, cidr string) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	to, err := netlink.ParseIPNet(cidr)
	if err != nil {
		return err
	}
	return netlink.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: to})
}
