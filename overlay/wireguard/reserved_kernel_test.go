//go:build kernel

package wireguard

import (
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/internal/kithtest"
)

// inNodeWithRoutedPods runs test in a network namespace that has routes via a router, a local pod and a remote pod. It
// uses netlink, because the QEMU guest that runs this package has no other programs.
func inNodeWithRoutedPods(t *testing.T, test func()) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	parse := func(cidr string) *net.IPNet {
		n, err := netlink.ParseIPNet(cidr)
		must(err)
		return n
	}
	addLink := func(name, peer string) netlink.Link {
		link := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name, Flags: net.FlagUp, TxQLen: -1}, PeerName: peer}
		must(netlink.LinkAdd(link))
		must(netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: peer}}))
		return link
	}
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		must(netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}))
		uplink, lane, pod := addLink("eth0", "router"), addLink("kith0", "remote"), addLink("kith-0123456789", "pod")
		must(netlink.AddrAdd(uplink, &netlink.Addr{IPNet: parse("192.0.2.2/24")}))
		must(netlink.AddrAdd(lane, &netlink.Addr{IPNet: parse("10.244.1.1/32")}))
		for cidr, link := range map[string]netlink.Link{"10.244.2.0/24": lane, "10.244.1.5/32": pod, "fd00::5/128": pod} {
			must(netlink.RouteAdd(&netlink.Route{Dst: parse(cidr), LinkIndex: link.Attrs().Index, Scope: netlink.SCOPE_LINK}))
		}
		for cidr, via := range map[string]string{
			"0.0.0.0/0": "192.0.2.1", "192.168.82.0/24": "10.244.1.5", "fd82::/64": "fd00::5", "192.168.83.0/24": "10.244.2.5",
		} {
			must(netlink.RouteAdd(&netlink.Route{Dst: parse(cidr), Gw: net.ParseIP(via)}))
		}
		hops := []*netlink.NexthopInfo{{Gw: net.ParseIP("10.244.1.5")}, {Gw: net.ParseIP("192.0.2.9")}}
		must(netlink.RouteAdd(&netlink.Route{Dst: parse("192.168.84.0/24"), MultiPath: hops}))
		test()
	})
}

func TestPodsAreNotGateways(t *testing.T) {
	inNodeWithRoutedPods(t, func() {
		got, err := gateways()
		if want := kithtest.Addrs("192.0.2.1", "192.0.2.9"); err != nil || !slices.Equal(got, want) {
			t.Errorf("got %v and error %v, want %v", got, err, want)
		}
	})
}

func TestDNSServerInALocalPodIsRecognized(t *testing.T) {
	inNodeWithRoutedPods(t, func() {
		for address, want := range map[string]bool{
			"10.244.1.5": true, "fd00::5": true, "10.244.1.1": true, "192.0.2.2": false, "192.0.2.53": false, "192.168.82.53": false, "10.244.2.5": false,
		} {
			if got := isInLocalPodNetwork(netip.MustParseAddr(address)); got != want {
				t.Errorf("%s: got %t, want %t", address, got, want)
			}
		}
	})
}
