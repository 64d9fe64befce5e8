package overlay

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay/claim"
)

func diffMesh(want, got Mesh) string {
	return cmp.Diff(want, got, cmpopts.EquateComparable(netip.Prefix{}, netip.Addr{}, netip.AddrPort{}), cmpopts.EquateEmpty())
}

func TestComputeBuildsDualStackMesh(t *testing.T) {
	own4, own6 := netip.MustParseAddr("10.244.1.1"), netip.MustParseAddr("fd00:244:0:1::1")
	lane := func(device string, port uint16, letters string) Lane {
		peer := func(name, letter byte) Peer {
			return Peer{
				Name: string(name), Key: letterKey(letter),
				Endpoint:   netip.AddrPortFrom(netip.MustParseAddr(fmt.Sprintf("172.18.0.%d", name-'a'+1)), port),
				AllowedIPs: kithtest.Prefixes(fmt.Sprintf("10.244.%d.0/24", name-'a'+1), fmt.Sprintf("fd00:244:0:%d::/64", name-'a'+1)),
				Keepalive:  25 * time.Second,
			}
		}
		return Lane{
			Device: device, Key: letterKey(letters[0]), ListenPort: port, MTU: 1440, Up: true,
			Addresses: []netip.Addr{own4, own6}, Peers: []Peer{peer('b', letters[1]), peer('c', letters[2])},
		}
	}
	want := Mesh{
		Lanes: [claim.Lanes]Lane{lane("kith0", 51820, "abc"), lane("kith1", 51821, "ABC")},
		Routes: []Route{
			{CIDR: netip.MustParsePrefix("10.244.2.0/24"), Src: own4, MTU: 1440},
			{CIDR: netip.MustParsePrefix("10.244.3.0/24"), Lane: 1, Src: own4, MTU: 1440},
			{CIDR: netip.MustParsePrefix("fd00:244:0:2::/64"), Src: own6, MTU: 1440},
			{CIDR: netip.MustParsePrefix("fd00:244:0:3::/64"), Lane: 1, Src: own6, MTU: 1440},
		},
		LocalPodCIDRs: kithtest.Prefixes("10.244.1.0/24", "fd00:244:0:1::/64"),
	}
	got, problems := Compute(testLocal(), testCluster(), claimsFor(testCluster()), map[string]Path{"c": {Lane: 1}})
	if diff := diffMesh(want, got); diff != "" || len(problems) > 0 {
		t.Error(diff, problems)
	}
}

// TestOnlyLowerNamedNodeSendsKeepalivesOnIdleDevice checks that both nodes of a pair send keepalives on the lane
// (WireGuard device) that carries traffic, but only the node with the lower name sends them on the idle lane.
func TestOnlyLowerNamedNodeSendsKeepalivesOnIdleDevice(t *testing.T) {
	keepsAlive := func(self, other string, used, lane int) bool {
		l, nodes := testLocal(), testCluster()
		l.Name, l.Keys = self, letterKeys(self[0])
		m, _ := Compute(l, nodes, claimsFor(nodes), map[string]Path{other: {Lane: used}})
		for _, p := range m.Lanes[lane].Peers {
			if p.Name == other {
				return p.Keepalive == l.Keepalive
			}
		}
		t.Fatalf("%s has no peer %s on lane %d", self, other, lane)
		return false
	}
	for used := range claim.Lanes {
		for _, pair := range [][2]string{{"a", "b"}, {"a", "c"}, {"b", "c"}} {
			a, b := pair[0], pair[1]
			if !keepsAlive(a, b, used, used) || !keepsAlive(b, a, used, used) {
				t.Errorf("%s, %s: want keepalives from both nodes on the sending lane %d", a, b, used)
			}
			if !keepsAlive(a, b, used, 1-used) || keepsAlive(b, a, used, 1-used) {
				t.Errorf("%s, %s: want keepalives on the idle lane from %s only", a, b, a)
			}
		}
	}
}

func TestComputeDerivesMTUFromUnderlay(t *testing.T) {
	for _, test := range []struct {
		name                         string
		underlay                     int
		family                       Family
		device, routeMTU4, routeMTU6 int
	}{
		{"IPv4 underlay", 1500, IPv4, 1440, 1440, 1440},
		{"IPv6 underlay", 1500, IPv6, 1420, 1420, 1420},
		{"jumbo", 9000, IPv4, 8940, 8940, 8940},
		{"smallest underlay MTU for IPv6 pods", 1340, IPv4, 1280, 1280, 1280},
		{"too small for IPv6, rounded down for padding", 1280, IPv4, 1280, 1216, 1216},
		{"underlay MTU below the IPv4 minimum", 100, IPv4, 1280, 576, 576},
	} {
		t.Run(test.name, func(t *testing.T) {
			l := testLocal()
			l.UnderlayMTU, l.Underlay = test.underlay, test.family
			m, _ := Compute(l, testCluster(), claimsFor(testCluster()), nil)
			got := [3]int{m.Lanes[1].MTU, m.Routes[0].MTU, m.Routes[2].MTU}
			if want := [3]int{test.device, test.routeMTU4, test.routeMTU6}; got != want {
				t.Errorf("device, IPv4 and IPv6 route MTU %v, want %v", got, want)
			}
		})
	}
}

func TestComputePrefersAdvertisedEndpointInUnderlayIPFamily(t *testing.T) {
	for _, test := range []struct {
		name   string
		change func(l *Local, b *Node)
		claim  []netip.AddrPort
		want   string
	}{
		{"claim without an endpoint", nil, nil, "172.18.0.2:51820"},
		{"endpoint from the claim", nil, kithtest.AddrPorts("9.9.9.9:1"), "9.9.9.9:1"},
		{"family of the first local IP", nil, kithtest.AddrPorts("[fd::2]:1", "9.9.9.9:1"), "9.9.9.9:1"},
		{"family as configured", func(l *Local, b *Node) {
			l.Underlay = IPv6
			b.InternalIPs = kithtest.Addrs("172.18.0.2", "fd00:18::2")
		}, nil, "[fd00:18::2]:51820"},
		{"falls back to the other family", func(l *Local, _ *Node) { l.Underlay = IPv6 }, nil, "172.18.0.2:51820"},
		{"IPv4-mapped address", nil, kithtest.AddrPorts("[::ffff:9.9.9.9]:1"), "9.9.9.9:1"},
	} {
		t.Run(test.name, func(t *testing.T) {
			l, nodes := testLocal(), testCluster()
			if test.change != nil {
				test.change(&l, &nodes[1])
			}
			all := claimsFor(nodes)
			all[1].Endpoints = test.claim
			m, _ := Compute(l, nodes, all, nil)
			if got := m.Lanes[0].Peers[0].Endpoint.String(); got != test.want {
				t.Errorf("endpoint %s, want %s", got, test.want)
			}
		})
	}
}

// TestComputeRejectsUnusableEndpoints checks that a node's advertised WireGuard endpoint is rejected if it is not a
// routable unicast address with a valid port, or if packets to it would be routed back into the tunnel.
func TestComputeRejectsUnusableEndpoints(t *testing.T) {
	for _, test := range []struct{ name, claimed, why string }{
		{"in a pod CIDR", "10.244.3.9:51820", "it is in pod CIDR 10.244.3.0/24 of node c"},
		{"in the advertising node's pod CIDR", "[fd00:244:0:2::9]:51820", "it is in pod CIDR fd00:244:0:2::/64 of node b"},
		{"in the local node's pod CIDR", "10.244.1.9:51820", "it is in pod CIDR 10.244.1.0/24 of node a"},
		{"loopback", "127.0.0.2:51820", "it is not a routable unicast address"},
		{"loopback, IPv6", "[::1]:51820", "it is not a routable unicast address"},
		{"multicast", "224.0.0.1:51820", "it is not a routable unicast address"},
		{"broadcast", "255.255.255.255:51820", "it is not a routable unicast address"},
		{"unspecified", "[::]:51820", "it is not a routable unicast address"},
		{"no port", "172.18.0.2:0", "the port is zero or too high for both lanes"},
		{"port too high for the second device", "172.18.0.2:65535", "the port is zero or too high for both lanes"},
	} {
		t.Run(test.name, func(t *testing.T) {
			all, refused := claimsFor(testCluster()), Problem{EndpointRefused, "b", "endpoint " + test.claimed + " refused: " + test.why}
			for _, tt := range []struct {
				endpoints []netip.AddrPort
				want      netip.AddrPort
				problems  []Problem
			}{
				{kithtest.AddrPorts(test.claimed), netip.AddrPort{}, []Problem{refused, {NoEndpoint, "b", "no usable WireGuard endpoint"}}},
				{kithtest.AddrPorts(test.claimed, "9.9.9.9:65534"), netip.MustParseAddrPort("9.9.9.9:65534"), []Problem{refused}},
			} {
				all[1].Endpoints = tt.endpoints
				m, problems := Compute(testLocal(), testCluster(), all, nil)
				if diff := cmp.Diff(tt.problems, problems); diff != "" {
					t.Error(diff)
				}
				for lane := range m.Lanes {
					if got, want := m.Lanes[lane].Peers[0].Endpoint, withLanePort(tt.want, lane); got != want {
						t.Errorf("lane %d: endpoint %s, want %s", lane, got, want)
					}
				}
			}
		})
	}
}

// TestBogusNodeIPsDoNotChangeMesh checks that a node that lists many IPs from another node's pod CIDR neither changes
// the mesh nor causes problems.
func TestBogusNodeIPsDoNotChangeMesh(t *testing.T) {
	nodes := testCluster()
	want, _ := Compute(testLocal(), nodes, claimsFor(nodes), nil)
	for i := range 1000 {
		nodes[2].InternalIPs = append(nodes[2].InternalIPs, kithtest.Addrs(fmt.Sprintf("10.244.2.%d", i%256))...)
	}
	got, problems := Compute(testLocal(), nodes, claimsFor(nodes), nil)
	if diff := diffMesh(want, got); diff != "" {
		t.Error(diff)
	}
	if len(problems) != 0 {
		t.Errorf("got problems %v, want none", problems)
	}
}

func TestComputeReportsIncompleteOrConflictingNodes(t *testing.T) {
	for _, test := range []struct {
		name      string
		change    func(nodes []Node, claims []claim.Claim) []Node
		want      []Problem
		wantPeers []string
	}{
		{"own node missing", func(n []Node, _ []claim.Claim) []Node { return n[1:] },
			[]Problem{{OwnNodeMissing, "a", "this node's Node object does not exist"}}, []string{"b", "c"}},
		{"own claim not published", func(n []Node, c []claim.Claim) []Node { c[0] = claim.Claim{}; return n },
			[]Problem{{OwnKeyDiffers, "a", "the published claim does not contain this node's current keys"}}, []string{"b", "c"}},
		{"no pod CIDR", func(n []Node, _ []claim.Claim) []Node { n[0].PodCIDRs = nil; return n },
			[]Problem{{NoPodCIDR, "a", "no pod CIDR yet"}}, []string{"b", "c"}},
		{"refused pod CIDR", func(n []Node, _ []claim.Claim) []Node {
			n[0].RequestedPodCIDRs, n[0].PodCIDRs = n[0].PodCIDRs, nil
			return n
		},
			nil, []string{"b", "c"}},
		{"no claim yet", func(n []Node, c []claim.Claim) []Node { c[1] = claim.Claim{}; return n },
			[]Problem{{ClaimMissing, "b", "no valid claim yet, so it is not part of the mesh"}}, []string{"c"}},
		{"no address", func(n []Node, _ []claim.Claim) []Node { n[1].InternalIPs = nil; return n },
			[]Problem{{NoEndpoint, "b", "no usable WireGuard endpoint"}}, []string{"b", "c"}},
		{"key of another node", func(n []Node, c []claim.Claim) []Node { c[2].Keys = c[1].Keys; return n },
			[]Problem{{KeyTaken, "c", "key " + letterKey('b').String() + " refused: node b uses the same key"}}, []string{"b"}},
		{"this node's key", func(n []Node, c []claim.Claim) []Node { c[2].Keys = c[0].Keys; return n },
			[]Problem{{KeyTaken, "c", "key " + letterKey('a').String() + " refused: the reporting node uses the same key"}}, []string{"b"}},
		{"only address is in the local pod CIDR", func(n []Node, _ []claim.Claim) []Node { n[2].InternalIPs = kithtest.Addrs("10.244.1.1"); return n },
			[]Problem{{NoEndpoint, "c", "no usable WireGuard endpoint"}}, []string{"b", "c"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			all := claimsFor(testCluster())
			m, problems := Compute(testLocal(), test.change(testCluster(), all), all, nil)
			if diff := cmp.Diff(test.want, problems); diff != "" {
				t.Error(diff)
			}
			var peers []string
			for _, p := range m.Lanes[0].Peers {
				peers = append(peers, p.Name)
			}
			if diff := cmp.Diff(test.wantPeers, peers); diff != "" {
				t.Errorf("peers: %s", diff)
			}
		})
	}
}

// TestRoutesExistBeforePeerKeyIsKnown checks that a node that has not advertised its keys gets routes into the
// WireGuard device but no peer, so that traffic to it is dropped instead of sent unencrypted.
func TestRoutesExistBeforePeerKeyIsKnown(t *testing.T) {
	m, _ := Compute(testLocal(), testCluster(), claimsFor(testCluster()[:1:1]), nil)
	if len(m.Lanes[0].Peers) != 0 || len(m.Routes) != 4 {
		t.Errorf("%d peers and %d routes, want 0 and 4", len(m.Lanes[0].Peers), len(m.Routes))
	}
}

func TestMeshAddressIsFirstUsableIP(t *testing.T) {
	for cidr, want := range map[string]string{
		"10.244.1.0/24":     "10.244.1.1",
		"10.244.1.7/24":     "10.244.1.1",
		"10.244.1.8/31":     "10.244.1.8",
		"10.244.1.9/32":     "10.244.1.9",
		"fd00:244:0:1::/64": "fd00:244:0:1::1",
	} {
		if got := MeshAddress(netip.MustParsePrefix(cidr)); got.String() != want {
			t.Errorf("mesh address of %s: %s, want %s", cidr, got, want)
		}
	}
}

func TestParseFamilyAcceptsOnlyKnownNames(t *testing.T) {
	for word, want := range map[string]Family{"": Auto, "auto": Auto, "ipv4": IPv4, "ipv6": IPv6} {
		if got, err := ParseFamily(word); got != want || err != nil {
			t.Errorf("family %q: %s, %v", word, got, err)
		}
	}
	if _, err := ParseFamily("ip"); err == nil {
		t.Error("ParseFamily accepted an unknown family")
	}
}
