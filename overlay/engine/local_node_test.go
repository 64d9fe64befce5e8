package engine

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// fakeInterfaces is an Interfaces for a node with two /24 networks and a mesh device. The route to each network uses
// the node's IP in that network as its source.
type fakeInterfaces map[string]string // maps an IP to its interface name

func (f fakeInterfaces) Addresses() (out []overlay.InterfaceAddr, err error) {
	for _, address := range []string{"192.0.2.1", "10.50.0.2", "10.50.0.1", "10.244.1.1"} {
		if name := f[address]; name != "" {
			out = append(out, overlay.InterfaceAddr{Interface: name, Addr: netip.MustParseAddr(address)})
		}
	}
	return out, nil
}

func (f fakeInterfaces) SourceTo(to netip.Addr) (netip.Addr, error) {
	for _, own := range []string{"192.0.2.1", "10.50.0.2"} {
		addr := netip.MustParseAddr(own)
		if f[own] != "" && netip.PrefixFrom(addr, 24).Masked().Contains(to) {
			return addr, nil
		}
	}
	return netip.Addr{}, errors.New("no route")
}

func interfacesOnTwoNetworks() fakeInterfaces {
	return fakeInterfaces{"192.0.2.1": "eth0", "10.50.0.2": "eth1", "10.50.0.1": "eth1", "10.244.1.1": "kith0"}
}

// newTestLocalNode returns a LocalNode with the InternalIP 192.0.2.1 that advertises the endpoint IP 10.50.0.1.
func newTestLocalNode(t *testing.T, choice overlay.UnderlaySelector, interfaces Interfaces) *LocalNode {
	t.Helper()
	n := newLaneTestNodes(t, true)[0]
	cache := newCacheFromDisk(t, n)
	cache.Nodes.cachedNodes = []overlay.Node{{Name: "n1", InternalIPs: kithtest.Addrs("192.0.2.1")}}
	key := newTestKey(t)
	own := newTestOwnClaim(t, n.stateDir, key, "10.50.0.1:51820")
	return &LocalNode{
		Log: slog.New(slog.DiscardHandler), Name: "n1", Port: 51820, Claim: own, Nodes: cache.Nodes, Interfaces: interfaces, Selector: choice, InterfacePrefix: "kith",
		ResolveReaches: func() ([]netip.Addr, error) {
			if choice.Reaches == "api-server" {
				return nil, errors.New("underlay.reaches api-server: not said")
			}
			return kithtest.Addrs(choice.Reaches), nil
		},
	}
}

// TestUnderlayIPMatchesConfiguration checks, on a node with two networks, that each underlay setting selects the
// matching IP, that the default is the InternalIP, and that a removed IP is not replaced by an IP from the other
// network.
func TestUnderlayIPMatchesConfiguration(t *testing.T) {
	for want, choices := range map[string][]overlay.UnderlaySelector{
		"192.0.2.1": {{}, {Interface: "eth0"}, {Interface: "eth.*"}, {CIDRs: kithtest.Prefixes("192.0.2.0/24")}, {Reaches: "192.0.2.7"}},
		"10.50.0.1": {{Interface: "eth1"}, {CIDRs: kithtest.Prefixes("10.50.0.0/16")}},
		"10.50.0.2": {{Reaches: "10.50.0.9"}},
	} {
		for _, choice := range choices {
			if got, err := newTestLocalNode(t, choice, interfacesOnTwoNetworks()).Address(); err != nil || got.String() != want {
				t.Errorf("%+v: %v, %v, want %s", choice, got, err, want)
			}
		}
	}
	firstNetworkOnly := interfacesOnTwoNetworks()
	delete(firstNetworkOnly, "10.50.0.1")
	delete(firstNetworkOnly, "10.50.0.2")
	for _, choice := range []overlay.UnderlaySelector{{Interface: "eth1"}, {CIDRs: kithtest.Prefixes("10.0.0.0/8")}, {Reaches: "10.50.0.9"}} {
		if got, err := newTestLocalNode(t, choice, firstNetworkOnly).Address(); err == nil {
			t.Errorf("%+v without a matching IP: got %v, want an error", choice, got)
		}
	}
}

// TestUnmatchedUnderlayConfigIsReported checks that a node without a matching IP selects none, and that NotReadyReason
// names the setting and the remedy.
func TestUnmatchedUnderlayConfigIsReported(t *testing.T) {
	for key, choice := range map[string]overlay.UnderlaySelector{
		"underlay.interface nosuch":         {Interface: "nosuch"},
		"underlay.cidrs [203.0.113.0/24]":   {CIDRs: kithtest.Prefixes("203.0.113.0/24")},
		"underlay.reaches 127.0.0.1":        {Reaches: "127.0.0.1"},
		"(source addresses []: no route)":   {Reaches: "203.0.113.1"},
		"underlay.family ipv4 and underlay": {Family: overlay.IPv4, Interface: "nosuch"},
	} {
		s := newTestLocalNode(t, choice, interfacesOnTwoNetworks())
		if address, err := s.Address(); err == nil {
			t.Errorf("%s: got address %s, want an error", key, address)
		}
		if reason := s.NotReadyReason(); !strings.Contains(reason, key) || !strings.Contains(reason, "change Kith's configuration") {
			t.Errorf("%s: got the reason %q, want the setting and the remedy", key, reason)
		}
	}
}

// TestAdvertisedUnderlayIPIsKeptWithoutAPIServer checks that a node configured with `underlay.reaches: api-server`
// keeps the IP that it already advertises while the API server's address is unknown.
func TestAdvertisedUnderlayIPIsKeptWithoutAPIServer(t *testing.T) {
	s := newTestLocalNode(t, overlay.UnderlaySelector{Reaches: "api-server"}, interfacesOnTwoNetworks())
	if got, err := s.Address(); err != nil || got.String() != "10.50.0.1" {
		t.Errorf("got %v, %v, want the claimed IP", got, err)
	}
	if err := s.Claim.Update(func(c *claim.Claim) { c.Endpoints = nil }); err != nil {
		t.Fatal(err)
	}
	if got, err := s.Address(); err == nil || !strings.Contains(s.NotReadyReason(), "underlay.reaches api-server") {
		t.Errorf("without a claimed IP: got address %v and the reason %q, want an error about underlay.reaches", got, s.NotReadyReason())
	}
}

// chanPublisher is a Publisher that sends each publication on the channel.
type chanPublisher chan overlay.Publication

func (p chanPublisher) Publish(ctx context.Context, publication overlay.Publication) error {
	select {
	case p <- publication:
	case <-ctx.Done():
	}
	return nil
}

// failingInterfaces fails the first calls to Addresses, as can happen while pod interfaces are created or deleted.
type failingInterfaces struct {
	fakeInterfaces
	failures int
}

func (f *failingInterfaces) Addresses() ([]overlay.InterfaceAddr, error) {
	if f.failures--; f.failures >= 0 {
		return nil, errors.New("injected")
	}
	return f.fakeInterfaces.Addresses()
}

// syncedNodes is a synced NodeWatch with fixed Nodes.
type syncedNodes struct {
	NodeWatch
	node   overlay.Node
	others []overlay.Node
}

func (s syncedNodes) List() []overlay.Node           { return append([]overlay.Node{s.node}, s.others...) }
func (syncedNodes) HasSynced() bool                  { return true }
func (syncedNodes) Changed() <-chan struct{}         { return nil }
func (syncedNodes) WaitSynced(context.Context) error { return nil }

// TestPublishRetriesAfterInterfaceError checks that Publish keeps running after it fails to list the addresses, and
// publishes later.
func TestPublishRetriesAfterInterfaceError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestLocalNode(t, overlay.UnderlaySelector{}, &failingInterfaces{fakeInterfaces: interfacesOnTwoNetworks(), failures: 3})
		s.Nodes.watch = syncedNodes{node: overlay.Node{Name: "n1", UID: "u1", InternalIPs: kithtest.Addrs("192.0.2.1")}}
		ctx, cancel := context.WithCancel(t.Context())
		published, done := make(chanPublisher), make(chan error, 1)
		go func() { done <- s.Publish(ctx, published) }()
		select {
		case p := <-published:
			if len(p.Claim) == 0 {
				t.Errorf("got publication %+v, want one with a claim", p)
			}
		case err := <-done:
			t.Errorf("Publish returned early: %v", err)
		case <-time.After(time.Minute):
			t.Error("timed out waiting for a publication")
		}
		cancel()
	})
}

// TestMissingAddressStaysPublished protects node encryption, which covers only published IPs. Each case is a new
// agent, which knows the earlier IPs only from its Node.
func TestMissingAddressStaysPublished(t *testing.T) {
	const endpoint, missing, present = "10.50.0.1", "192.0.2.1", "10.50.0.2"
	ips := kithtest.Addrs
	all, withoutMissing := ips(endpoint, missing, present), ips(endpoint, present)
	for name, tt := range map[string]struct{ listed, published, lost, onOtherNode, wantLost []netip.Addr }{
		"still listed":            {listed: all, published: all, wantLost: ips(missing)},
		"never on an interface":   {listed: all, published: ips(endpoint)},
		"no longer listed":        {listed: withoutMissing, published: all},
		"moved to another node":   {listed: all, published: all, onOtherNode: ips(missing)},
		"replaced endpoint":       {listed: all, published: ips(missing, present)},
		"already lost":            {listed: all, published: withoutMissing, lost: ips(missing), wantLost: ips(missing)},
		"lost, and none verified": {listed: all, lost: ips(missing), wantLost: ips(missing)},
		"lost, and then moved":    {listed: all, published: withoutMissing, lost: ips(missing), onOtherNode: ips(missing)},
		"lost, and then back":     {listed: all, published: ips(endpoint), lost: ips(present)},
	} {
		s := newTestLocalNode(t, overlay.UnderlaySelector{}, fakeInterfaces{endpoint: "eth1", present: "eth1"})
		s.Nodes.watch = syncedNodes{
			node:   overlay.Node{Name: "n1", UID: "u1", InternalIPs: tt.listed, InterfaceIPs: tt.published, LostIPs: tt.lost, NodeTraffic: overlay.FromAllNodes},
			others: []overlay.Node{{Name: "n2", UID: "u2", InterfaceIPs: tt.onOtherNode}},
		}
		p, _, err := s.buildPublication()
		if err != nil || !slices.Equal(p.Addresses, withoutMissing) || !slices.Equal(p.LostIPs, tt.wantLost) {
			t.Errorf("%s: got %v, the lost IPs %v and the error %v, want %v and %v", name, p.Addresses, p.LostIPs, err, withoutMissing, tt.wantLost)
		}
	}
}

// TestMissingAddressStaysVerifiedForOneMinute checks that a host that takes over a node's IP, as with DHCP, does not
// keep the node's access in policies and node firewalls. Agents derive that access from Addresses.
func TestMissingAddressStaysVerifiedForOneMinute(t *testing.T) {
	ips := kithtest.Addrs("10.50.0.1", "192.0.2.1", "10.50.0.2")
	for _, mode := range []string{"", overlay.FromOtherSites, overlay.FromAllNodes} {
		synctest.Test(t, func(t *testing.T) {
			interfaces := fakeInterfaces{"10.50.0.1": "eth1", "192.0.2.1": "eth0", "10.50.0.2": "eth1"}
			s := newTestLocalNode(t, overlay.UnderlaySelector{}, interfaces)
			s.Nodes.watch = syncedNodes{node: overlay.Node{Name: "n1", UID: "u1", InternalIPs: ips, InterfaceIPs: ips, NodeTraffic: mode}}
			check := func(when string, verified int) {
				want, wantLost := ips[:verified], ips[verified:]
				if mode == "" {
					wantLost = nil
				}
				p, _, err := s.buildPublication()
				if err != nil || !slices.Equal(p.Addresses, want) || !slices.Equal(p.LostIPs, wantLost) {
					t.Errorf("node traffic %q, %s: got %v, the lost IPs %v and the error %v, want %v and %v", mode, when, p.Addresses, p.LostIPs, err, want, wantLost)
				}
			}
			check("at first", 3)
			for _, i := range []int{2, 1} { // each IP has its own grace period
				delete(interfaces, ips[i].String())
				time.Sleep(time.Minute - time.Second)
				check("within the grace period", i+1)
				time.Sleep(time.Second)
				check("after the grace period", i)
			}
			interfaces["192.0.2.1"] = "eth0"
			check("after one IP has returned", 2)
		})
	}
}

func TestMissingPublishedAddressIsReported(t *testing.T) {
	ips := kithtest.Addrs("10.50.0.1", "192.0.2.1")
	for _, verified := range []int{2, 1} {
		interfaces := interfacesOnTwoNetworks()
		s := newTestLocalNode(t, overlay.UnderlaySelector{}, interfaces)
		s.Nodes.cachedNodes = []overlay.Node{{Name: "n1", InternalIPs: ips, InterfaceIPs: ips[:verified], LostIPs: ips[verified:]}}
		if ip, lost := s.LostIP(); lost {
			t.Errorf("%d verified, with all addresses: got %s, want none", verified, ip)
		}
		delete(interfaces, "192.0.2.1")
		if ip, lost := s.LostIP(); !lost || ip != ips[1] {
			t.Errorf("%d verified: got %s, %t, want %s", verified, ip, lost, ips[1])
		}
	}
}

// TestUnderlayIPIsFoundWithoutInternalIP checks how the underlay IP is selected for a Node that has no InternalIP,
// because an external cloud provider has not initialized it yet.
func TestUnderlayIPIsFoundWithoutInternalIP(t *testing.T) {
	unclaimed := fakeInterfaces{"192.0.2.1": "eth0", "10.50.0.2": "eth1"}
	for name, c := range map[string]struct {
		interfaces   fakeInterfaces
		family       overlay.Family
		server, want string
	}{
		"reaches the API server":    {unclaimed, overlay.Auto, "10.50.0.9", "10.50.0.2"},
		"keeps its claimed address": {interfacesOnTwoNetworks(), overlay.Auto, "192.0.2.9", "10.50.0.1"},
		"no route":                  {unclaimed, overlay.Auto, "203.0.113.9", "--node-ip"},
		"wrong family":              {unclaimed, overlay.IPv6, "10.50.0.9", "--node-ip"},
		"route through the mesh":    {fakeInterfaces{"10.50.0.2": "kith0"}, overlay.Auto, "10.50.0.9", "--node-ip"},
	} {
		s := newTestLocalNode(t, overlay.UnderlaySelector{Family: c.family}, c.interfaces)
		s.Nodes.cachedNodes = []overlay.Node{{Name: "n1"}}
		s.APIServers = func() []netip.Addr { return kithtest.Addrs(c.server) }
		if got, err := s.Address(); !strings.Contains(got.String()+s.NotReadyReason(), c.want) {
			t.Errorf("%s: got %v, %v, want %s", name, got, err, c.want)
		}
	}
}
