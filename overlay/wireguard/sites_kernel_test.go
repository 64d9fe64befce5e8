//go:build kernel

package wireguard_test

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// siteNetwork is a test network with a hub (relay node) and two other nodes, each in its own site.
type siteNetwork struct {
	*testNetwork
	hub, a, b *testNode
	sites     overlay.Sites
}

func newSiteNetwork(tb testing.TB) siteNetwork {
	l := siteNetwork{testNetwork: newTestNetwork(tb, 1500)}
	l.hub = l.addNode(overlay.IPv4)
	l.a = l.addNode(overlay.IPv4)
	l.b = l.addNode(overlay.IPv4)
	l.hub.object.Hub = netip.AddrPortFrom(l.hub.object.InternalIPs[0], 51820).String()
	var all []overlay.Node
	for _, n := range l.nodes {
		n.object.Labels = map[string]string{overlay.SiteLabel: n.object.Name}
		n.object.NodeTraffic = overlay.FromOtherSites
		n.object.InterfaceIPs = n.object.InternalIPs
		all = append(all, n.object)
	}
	l.sites = overlay.NewSites(l.hub.object.Name, all)
	return l
}

func (s siteNetwork) relayThroughHub(lane int) {
	for from, to := range map[*testNode]*testNode{s.a: s.b, s.b: s.a} {
		address := s.sites.RelayAddress(s.sites.Hubs[0], to.object.Name)
		from.paths[to.object.Name] = overlay.Path{Lane: lane, Endpoints: [claim.Lanes]netip.AddrPort{netip.AddrPortFrom(address, 51820), netip.AddrPortFrom(address, 51821)}}
		from.do(func() {
			if err := netlink.RouteReplace(&netlink.Route{Dst: netlink.NewIPNet(to.object.InternalIPs[0].AsSlice()), Type: unix.RTN_BLACKHOLE}); err != nil {
				s.tb.Error(err)
			}
		})
	}
	s.reconcile()
}

// TestHubRelaysTrafficOnBothDevices checks traffic that is relayed through a hub, as a tunnel inside a tunnel. The
// inner tunnel first uses the same WireGuard device as the outer tunnel, and then the other device.
//
//kith:guest
func TestHubRelaysTrafficOnBothDevices(t *testing.T) {
	l := newSiteNetwork(t)
	for lane := range claim.Lanes {
		l.relayThroughHub(lane)
		if lane == 0 {
			for _, n := range l.nodes {
				n.startEchoServers()
			}
		}
		l.mustReachAll()
		for _, address := range []netip.Addr{podAddr(l.b.object.PodCIDRs[0]), podAddr(l.b.object.PodCIDRs[1]), l.b.object.InternalIPs[0]} {
			transferTCP(t, l.a, l.b, address, 1<<20)
		}
	}
}

// TestNodeRoutesFailClosed checks that a deleted routing rule is restored, and that traffic to a node IP is rejected
// instead of sent unencrypted while the device is down.
//
//kith:quick
func TestNodeRoutesFailClosed(t *testing.T) {
	l := newSiteNetwork(t)
	l.reconcile()
	l.a.do(func() {
		rule := netlink.NewRule()
		rule.Priority = overlay.LastRulePriority
		if err := netlink.RuleDel(rule); err != nil {
			t.Error(err)
		}
	})
	if plan := l.a.plan(); len(plan.Steps) != 1 {
		t.Errorf("after a rule was deleted the plan is:\n%s", plan)
	}
	l.reconcile()
	l.a.do(func() {
		link, err := netlink.LinkByName(l.a.devices[0])
		if err == nil {
			err = netlink.LinkSetDown(link)
		}
		if err != nil {
			t.Error(err)
		}
	})
	if _, err := l.a.dialEcho(l.b.object.InternalIPs[0]); err == nil {
		t.Error("without the tunnel, traffic to a node's address has a route")
	}
	for _, n := range l.nodes {
		n.object.Labels, n.object.NodeTraffic = nil, ""
	}
	l.reconcile()
	conn, err := l.a.dialEcho(l.b.object.InternalIPs[0])
	if err != nil {
		t.Fatalf("with a single site, traffic to a node's address has no route: %v", err)
	}
	conn.Close()
}

// configurePlainHubAndSpoke sets up WireGuard as one would by hand: without Kith's rules, and with the hub forwarding
// decrypted packets.
func (s siteNetwork) configurePlainHubAndSpoke() {
	for _, n := range s.nodes {
		n.object.Labels, n.object.NodeTraffic = nil, ""
	}
	s.reconcile()
	for from, to := range map[*testNode]*testNode{s.a: s.b, s.b: s.a} {
		from.apply(overlay.Plan{Steps: []overlay.Step{overlay.SetPeer{Key: s.hub.publicKeys()[0], AddAllowedIPs: to.object.PodCIDRs}}})
	}
}

// BenchmarkSites alternates TCP transfers over four topologies, and reports the median, lowest and highest ratio of
// Kith's throughput to that of plain WireGuard.
func BenchmarkSites(b *testing.B) {
	const size = 64 << 20
	direct, plainDirect, relayed, plainRelayed := newSiteNetwork(b), newSiteNetwork(b), newSiteNetwork(b), newSiteNetwork(b)
	for _, n := range plainDirect.nodes {
		n.object.Labels, n.object.NodeTraffic = nil, ""
	}
	direct.reconcile()
	plainDirect.reconcile()
	relayed.relayThroughHub(0)
	plainRelayed.configurePlainHubAndSpoke()
	seconds := func(l siteNetwork, size int) float64 {
		return transferTCP(b, l.a, l.b, podAddr(l.b.object.PodCIDRs[0]), size).Seconds()
	}
	for _, l := range []siteNetwork{direct, plainDirect, relayed, plainRelayed} {
		seconds(l, 1<<20) // complete the handshakes before measuring
	}
	ratios := map[string][]float64{}
	for b.Loop() {
		for name, pair := range map[string][2]siteNetwork{"direct": {plainDirect, direct}, "relayed": {plainRelayed, relayed}} {
			plain, kith := seconds(pair[0], size), seconds(pair[1], size)
			ratios[name] = append(ratios[name], plain/kith)
			b.ReportMetric(size*8/kith/1e6, name+"-last-Mbit/s")
		}
	}
	for name, all := range ratios {
		slices.Sort(all)
		b.ReportMetric(all[len(all)/2], name+"/plain")
		b.ReportMetric(all[0], name+"-min")
		b.ReportMetric(all[len(all)-1], name+"-max")
	}
}
