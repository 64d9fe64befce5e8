package overlay

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
)

// ungrantedCluster returns the test cluster before Grant, with its pod CIDRs only requested.
func ungrantedCluster() []Node {
	nodes := testCluster()
	for i := range nodes {
		nodes[i].UID = "u" + nodes[i].Name
		nodes[i].RequestedPodCIDRs, nodes[i].PodCIDRs = nodes[i].PodCIDRs, nil
	}
	return nodes
}

func testBounds() PodCIDRBounds {
	return PodCIDRBounds{
		Self: "a", PodRanges: kithtest.Prefixes("10.244.0.0/16", "fd00:244::/48", "172.16.0.0/12"), ServiceCIDRs: kithtest.Prefixes("10.96.0.0/12"),
		ReservedRanges: []ReservedRange{{netip.MustParsePrefix("172.20.0.1/32"), "this node's gateway"}},
	}
}

// newestNode returns node x, which is newer than the test cluster's nodes and requests cidrs.
func newestNode(cidrs ...string) Node {
	return Node{Name: "x", UID: "ux", Created: time.Unix(99, 0), RequestedPodCIDRs: kithtest.Prefixes(cidrs...)}
}

// grantedTo returns the pod CIDRs granted to the named node.
func grantedTo(g Grants, name string) []string {
	var out []string
	for _, n := range g.Nodes {
		if n.Name == name {
			for _, cidr := range n.PodCIDRs {
				out = append(out, cidr.String())
			}
		}
	}
	return out
}

// TestGrantAcceptsCommonClusterLayouts checks that the address layouts of kubeadm, k3s and typical clouds are accepted
// from every node's point of view.
func TestGrantAcceptsCommonClusterLayouts(t *testing.T) {
	for name, tt := range map[string]struct {
		cidrs, addresses []string
		bounds           PodCIDRBounds
	}{
		"kubeadm":                           {[]string{"10.244.0.0/24", "10.244.1.0/24"}, []string{"192.168.1.10", "192.168.1.11"}, PodCIDRBounds{PodRanges: kithtest.Prefixes("10.244.0.0/16"), ServiceCIDRs: kithtest.Prefixes("10.96.0.0/12")}},
		"k3s":                               {[]string{"10.42.0.0/24", "10.42.1.0/24"}, []string{"10.0.0.4", "10.0.0.5"}, PodCIDRBounds{ServiceCIDRs: kithtest.Prefixes("10.43.0.0/16")}},
		"one large node":                    {[]string{"10.128.0.0/9"}, []string{"192.168.1.10"}, PodCIDRBounds{}},
		"Service CIDR inside the pod range": {[]string{"10.0.0.0/24", "10.0.1.0/24"}, []string{"172.31.0.4", "172.31.0.5"}, PodCIDRBounds{PodRanges: kithtest.Prefixes("10.0.0.0/8"), ServiceCIDRs: kithtest.Prefixes("10.96.0.0/12")}},
		"carrier-grade NAT range":           {[]string{"100.64.0.0/24", "100.64.1.0/24"}, []string{"10.0.0.4", "10.0.0.5"}, PodCIDRBounds{}},
		"IPv6":                              {[]string{"2001:db8:42::/64", "2001:db8:42:1::/64"}, []string{"2001:db8::4", "2001:db8::5"}, PodCIDRBounds{ServiceCIDRs: kithtest.Prefixes("2001:db8:43::/112")}},
		"link-local nodes":                  {[]string{"10.244.0.0/24"}, []string{"169.254.7.7"}, PodCIDRBounds{}},
	} {
		t.Run(name, func(t *testing.T) {
			var nodes []Node
			for i, cidr := range tt.cidrs {
				nodes = append(nodes, Node{
					Name: fmt.Sprint("n", i), UID: fmt.Sprint(i), RequestedPodCIDRs: kithtest.Prefixes(cidr), InternalIPs: kithtest.Addrs(tt.addresses[i]),
					ExternalIPs: kithtest.Addrs("198.51.100.1"), // shared, because all nodes are behind one NAT
				})
			}
			for _, self := range nodes {
				tt.bounds.Self = self.Name
				g := Grant(tt.bounds, nodes, nil)
				if len(g.Problems) > 0 {
					t.Errorf("got problems %v, want none", g.Problems)
				}
				for i, n := range nodes {
					if got := grantedTo(g, n.Name); !slices.Equal(got, tt.cidrs[i:i+1]) {
						t.Errorf("node %s got unexpected pod CIDRs %v", n.Name, got)
					}
					if got := g.Nodes[i]; !slices.Equal(got.Addresses, n.InternalIPs) || !slices.Equal(got.UnverifiedIPs, n.ExternalIPs) {
						t.Errorf("node %s got confirmed IPs %v and status-only IPs %v", n.Name, got.Addresses, got.UnverifiedIPs)
					}
				}
			}
		})
	}
}

// TestGrantRejectsInvalidPodCIDRs checks that an invalid or conflicting pod CIDR is rejected with a reason and a
// remedy, and does not affect other nodes.
func TestGrantRejectsInvalidPodCIDRs(t *testing.T) {
	for cidr, reason := range map[string]string{
		"0.0.0.0/0":             "0.0.0.0/8 are this host's own (RFC 1122); " + remedyRecreateNode,
		"::/0":                  "::/96 are loopback or unspecified; " + remedyRecreateNode,
		"2000::/3":              "it is larger than a /32; " + remedyRecreateNode,
		"8.0.0.0/7":             "it is larger than a /8; " + remedyRecreateNode,
		"127.0.0.0/24":          "127.0.0.0/8 are loopback; " + remedyRecreateNode,
		"169.254.169.254/32":    "169.254.0.0/16 are link-local; " + remedyRecreateNode,
		"fe80::/64":             "fe80::/10 are link-local; " + remedyRecreateNode,
		"248.0.0.0/24":          "224.0.0.0/3 are multicast or reserved; " + remedyRecreateNode,
		"239.0.0.0/24":          "224.0.0.0/3 are multicast or reserved; " + remedyRecreateNode,
		"::ffff:10.244.9.0/120": "::ffff:0.0.0.0/96 are IPv4 in IPv6; " + remedyRecreateNode,
		"8.8.8.0/24":            "it is outside the cluster's pod ranges [10.244.0.0/16 fd00:244::/48 172.16.0.0/12]; delete the Node, or add the range to podCIDRs of Kith's configuration or, without podCIDRs, to podSubnet in the ConfigMap kubeadm-config",
		"10.244.2.128/25":       "node b already has 10.244.2.0/24; " + remedyRecreateNode,
		"10.244.0.0/16":         "node a already has 10.244.1.0/24; " + remedyRecreateNode,
		"172.18.0.0/16":         "it covers address 172.18.0.1 of node a; " + remedyChangePodRange,
		"172.18.0.3/32":         "it covers address 172.18.0.3 of node c; " + remedyChangePodRange,
		"172.20.0.0/24":         "it covers 172.20.0.1, this node's gateway; " + remedyChangePodRange,
	} {
		t.Run(cidr, func(t *testing.T) {
			want := Grant(testBounds(), ungrantedCluster(), nil)
			g := Grant(testBounds(), append(ungrantedCluster(), newestNode(cidr)), want.Nodes)
			if len(g.Problems) != 1 || g.Problems[0].Node != "x" || g.Problems[0].Detail != "pod CIDR "+netip.MustParsePrefix(cidr).String()+" refused: "+reason {
				t.Errorf("problems %v, want %s", g.Problems, reason)
			}
			if diff := cmp.Diff(want.Nodes, slices.DeleteFunc(g.Nodes, func(n Node) bool { return n.Name == "x" }), cmpopts.EquateComparable(netip.Prefix{}, netip.Addr{})); diff != "" {
				t.Errorf("the rejected CIDR changed other nodes (-want +got):\n%s", diff)
			}
			if got := grantedTo(g, "x"); len(got) > 0 {
				t.Errorf("got pod CIDRs %v, want none", got)
			}
		})
	}
	g := Grant(PodCIDRBounds{Self: "a", ServiceCIDRs: kithtest.Prefixes("10.96.0.0/12")}, append(ungrantedCluster(), newestNode("10.96.0.10/32", "10.7.0.0/24")), nil)
	if got := grantedTo(g, "x"); !slices.Equal(got, []string{"10.7.0.0/24"}) {
		t.Errorf("got pod CIDRs %v, want only the one outside the Service CIDR", got)
	}
}

// TestContestedCIDRGoesToPreviousOwnerThenOldest checks which of two nodes with overlapping CIDRs keeps its CIDR: the
// node that was granted it before, or else the older node, or else the node with the lower name.
func TestContestedCIDRGoesToPreviousOwnerThenOldest(t *testing.T) {
	first, second := newestNode("10.244.9.0/24"), newestNode("10.244.9.0/25")
	second.Name, second.UID = "y", "uy"
	for name, tt := range map[string]struct {
		x, y   time.Time
		before []Node
		want   string
	}{
		"older node wins":                          {time.Unix(9, 0), time.Unix(8, 0), nil, "y"},
		"same age, lower name wins":                {time.Unix(8, 0), time.Unix(8, 0), nil, "x"},
		"previous owner wins":                      {time.Unix(9, 0), time.Unix(8, 0), []Node{{Name: "x", UID: "ux", PodCIDRs: kithtest.Prefixes("10.244.9.0/24")}}, "x"},
		"recreated Node is not the previous owner": {time.Unix(9, 0), time.Unix(8, 0), []Node{{Name: "x", UID: "old", PodCIDRs: kithtest.Prefixes("10.244.9.0/24")}}, "y"},
	} {
		t.Run(name, func(t *testing.T) {
			x, y := first, second
			x.Created, y.Created = tt.x, tt.y
			g := Grant(testBounds(), append(ungrantedCluster(), x, y), tt.before)
			for _, n := range []string{"x", "y"} {
				if has := len(grantedTo(g, n)) == 1; has != (n == tt.want) {
					t.Errorf("node %s got unexpected pod CIDRs %v", n, grantedTo(g, n))
				}
			}
		})
	}
}

// TestNodeIPCannotRevokeGrantedCIDR checks that even an older node cannot revoke another's granted CIDR by listing an
// IP in it. Without a previous grant, a CIDR that covers an older node's IP is rejected.
func TestNodeIPCannotRevokeGrantedCIDR(t *testing.T) {
	before := Grant(testBounds(), ungrantedCluster(), nil).Nodes
	malicious := ungrantedCluster()
	malicious[1].InternalIPs = append(malicious[1].InternalIPs, kithtest.Addrs("10.244.3.7", "10.244.1.9")...)
	for name, before := range map[string][]Node{"with previous grants": before, "without previous grants": nil} {
		g := Grant(testBounds(), malicious, before)
		// Without a previous grant, Grant cannot tell whether the CIDR or the IP inside it came first. The older node's
		// IP then wins, and node c loses that CIDR.
		want := 2
		if before == nil {
			want = 1
		}
		if got := grantedTo(g, "c"); len(got) != want {
			t.Errorf("%s: node c got pod CIDRs %v", name, got)
		}
		if got := grantedTo(g, "a"); len(got) != 2 {
			t.Errorf("%s: node a got pod CIDRs %v, want two", name, got)
		}
		if b := g.Nodes[1]; before != nil && !slices.Equal(b.Addresses, kithtest.Addrs("172.18.0.2")) {
			t.Errorf("%s: node b got addresses %v, want only its real IP", name, b.Addresses)
		}
	}
}

// TestCIDRCoveringLocalNodeIPIsRejected gives node c an IP inside one of node b's two pod CIDRs. Node c must reject
// that CIDR, even though b is the older Node, and even if c accepted the CIDR earlier. Node a must still accept both
// CIDRs.
func TestCIDRCoveringLocalNodeIPIsRejected(t *testing.T) {
	nodes := ungrantedCluster()
	nodes[2].InternalIPs = kithtest.Addrs("10.244.2.9")
	for _, before := range [][]Node{nil, {{Name: "b", UID: "ub", PodCIDRs: kithtest.Prefixes("10.244.2.0/24")}}} {
		if got := grantedTo(Grant(PodCIDRBounds{Self: "c"}, nodes, before), "b"); len(got) != 1 {
			t.Errorf("on node c: node b got pod CIDRs %v, want one", got)
		}
		if got := grantedTo(Grant(PodCIDRBounds{Self: "a"}, nodes, before), "b"); len(got) != 2 {
			t.Errorf("on node a: node b got pod CIDRs %v, want two", got)
		}
	}
}

// TestIPOnlyInSignedClaimCannotBeTakenByAnotherNode checks that an IP that appears only in a node's claim (its signed
// endpoint advertisement) belongs to that node: no pod CIDR may cover the IP, and a newer node cannot take it through
// its own claim or status.
func TestIPOnlyInSignedClaimCannotBeTakenByAnotherNode(t *testing.T) {
	second := kithtest.Addrs("10.50.0.2")
	nodes := func(change func(*Node)) []Node {
		out := append(ungrantedCluster(), newestNode())
		out[1].EndpointIPs = second
		out[3].InternalIPs = kithtest.Addrs("172.18.0.9")
		change(&out[3])
		return out
	}
	const refused = "node address 10.50.0.2 refused: it is the WireGuard endpoint of node b"
	for name, test := range map[string]struct {
		change func(*Node)
		want   string
	}{
		"a pod CIDR":    {func(x *Node) { x.RequestedPodCIDRs = kithtest.Prefixes("10.50.0.0/24") }, "pod CIDR 10.50.0.0/24 refused: it covers address 10.50.0.2 of node b; " + remedyChangePodRange},
		"another claim": {func(x *Node) { x.EndpointIPs = second }, refused},
		"a status that contradicts the node's claim": {func(x *Node) {
			x.InternalIPs, x.EndpointIPs = append(x.InternalIPs, second...), kithtest.Addrs("172.18.0.9")
		}, refused},
		"an ExternalIP": {func(x *Node) { x.ExternalIPs = second }, refused},
	} {
		g := Grant(PodCIDRBounds{Self: "a"}, nodes(test.change), nil)
		if len(g.Problems) != 1 || g.Problems[0].Node != "x" || g.Problems[0].Detail != test.want {
			t.Errorf("%s: problems %v, want %s", name, g.Problems, test.want)
		}
		if b, x := g.Nodes[1], g.Nodes[3]; !slices.Equal(b.Addresses, kithtest.Addrs("10.50.0.2")) || slices.Contains(slices.Concat(x.Addresses, x.UnverifiedIPs), second[0]) || len(x.PodCIDRs) > 0 {
			t.Errorf("%s: node b got addresses %v; node x got addresses %v and pod CIDRs %v", name, b.Addresses, x.Addresses, x.PodCIDRs)
		}
	}
	// A node cannot take another node's InternalIP by advertising it, unless the other node itself advertises a
	// different IP.
	taking := nodes(func(*Node) {})
	taking[0].EndpointIPs = kithtest.Addrs("172.18.0.9")
	if g := Grant(PodCIDRBounds{Self: "c"}, taking, nil); slices.Contains(g.Nodes[0].Addresses, kithtest.Addrs("172.18.0.9")[0]) || !slices.Equal(g.Nodes[3].Addresses, kithtest.Addrs("172.18.0.9")) {
		t.Errorf("an older node's claim takes an InternalIP: %v", g.Nodes)
	}
}

// TestGrantRejectsPodServiceAndForeignIPs checks that a node address is rejected if it is a pod IP, a Service IP or
// another node's IP.
func TestGrantRejectsPodServiceAndForeignIPs(t *testing.T) {
	nodes := ungrantedCluster()
	nodes[2].InternalIPs = append(nodes[2].InternalIPs, kithtest.Addrs("10.244.2.5", "fd00:244:0:2::5", "172.18.0.2", "10.96.0.1", "127.0.0.1")...)
	// Grant does not report unusable advertised IPs, because Compute does.
	nodes[2].EndpointIPs = kithtest.Addrs("10.244.2.5", "172.18.0.2", "10.96.0.1")
	nodes[1].ExternalIPs = kithtest.Addrs("198.51.100.1", "172.18.0.3", "198.51.100.1")
	g := Grant(testBounds(), nodes, Grant(testBounds(), ungrantedCluster(), nil).Nodes)
	for i, want := range [][]netip.Addr{kithtest.Addrs("172.18.0.1"), kithtest.Addrs("172.18.0.2", "198.51.100.1"), kithtest.Addrs("172.18.0.3")} {
		if got := slices.Concat(g.Nodes[i].Addresses, g.Nodes[i].UnverifiedIPs); !slices.Equal(got, want) {
			t.Errorf("node %s got addresses %v, want %v", g.Nodes[i].Name, got, want)
		}
	}
	want := []Problem{
		{AddressRefused, "b", "node address 172.18.0.3 refused: it is the InternalIP of node c"},
		{AddressRefused, "c", "node address 10.244.2.5 refused: it is in pod CIDR 10.244.2.0/24 of node b"},
		{AddressRefused, "c", "node address 10.96.0.1 refused: 10.96.0.0/12 is the Service CIDR"},
		{AddressRefused, "c", "node address 127.0.0.1 refused: it is not a routable unicast address"},
		{AddressRefused, "c", "node address 172.18.0.2 refused: it is the InternalIP of node b"},
		{AddressRefused, "c", "node address fd00:244:0:2::5 refused: it is in pod CIDR fd00:244:0:2::/64 of node b"},
	}
	if diff := cmp.Diff(want, g.Problems); diff != "" {
		t.Error(diff)
	}
	nodes = ungrantedCluster()
	nodes[0].InternalIPs = append(nodes[0].InternalIPs, kithtest.Addrs("172.18.0.3")...)
	if g := Grant(PodCIDRBounds{Self: "c"}, nodes, nil); !slices.Equal(g.Nodes[2].Addresses, kithtest.Addrs("172.18.0.3")) {
		t.Errorf("a node loses its own address: %v", g.Nodes[2].Addresses)
	}
	nodes[0].EndpointIPs = kithtest.Addrs("172.18.0.1")
	if g := Grant(PodCIDRBounds{Self: "b"}, nodes, nil); !slices.Equal(g.Nodes[2].Addresses, kithtest.Addrs("172.18.0.3")) || slices.Contains(g.Nodes[0].Addresses, kithtest.Addrs("172.18.0.3")[0]) {
		t.Errorf("a status that contradicts its node's claim took another node's IP: %v, %v", g.Nodes[0].Addresses, g.Nodes[2].Addresses)
	}
}

// TestOnlyAgentConfirmedIPsAreTrusted checks that an IP in a Node's status goes into Node.Addresses only if the node's
// agent advertises it or found it on an interface. Other IPs go into the less trusted Node.UnverifiedIPs, because any
// client that may write the status could forge them.
func TestOnlyAgentConfirmedIPsAreTrusted(t *testing.T) {
	status := kithtest.Addrs("203.0.113.9", "172.18.0.3", "172.19.0.3", "fc00::3")
	for name, c := range map[string]struct{ claimIPs, interfaceIPs, wantConfirmed, wantStatusOnly []netip.Addr }{
		"an agent's claim and interfaces":            {kithtest.Addrs("172.18.0.3"), kithtest.Addrs("172.18.0.3", "fc00::3"), kithtest.Addrs("172.18.0.3", "fc00::3"), kithtest.Addrs("203.0.113.9", "172.19.0.3", "198.51.100.7")},
		"a claim alone":                              {kithtest.Addrs("172.18.0.3"), nil, kithtest.Addrs("172.18.0.3"), kithtest.Addrs("203.0.113.9", "172.19.0.3", "fc00::3", "198.51.100.7")},
		"interfaces alone":                           {nil, kithtest.Addrs("172.19.0.3"), kithtest.Addrs("172.19.0.3"), kithtest.Addrs("203.0.113.9", "172.18.0.3", "fc00::3", "198.51.100.7")},
		"interface IP that the status does not list": {kithtest.Addrs("172.18.0.3"), kithtest.Addrs("192.0.2.66"), kithtest.Addrs("172.18.0.3"), kithtest.Addrs("203.0.113.9", "172.19.0.3", "fc00::3", "198.51.100.7")},
		"no agent: the first of each family":         {nil, nil, kithtest.Addrs("203.0.113.9", "fc00::3"), kithtest.Addrs("172.18.0.3", "172.19.0.3", "198.51.100.7")},
		"ExternalIP that is on an interface":         {kithtest.Addrs("172.18.0.3"), kithtest.Addrs("198.51.100.7"), kithtest.Addrs("172.18.0.3", "198.51.100.7"), kithtest.Addrs("203.0.113.9", "172.19.0.3", "fc00::3")},
	} {
		n := Node{Name: "c", InternalIPs: status, ExternalIPs: kithtest.Addrs("198.51.100.7"), EndpointIPs: c.claimIPs, InterfaceIPs: c.interfaceIPs}
		got := Grant(PodCIDRBounds{Self: "a"}, []Node{n}, nil).Nodes[0]
		if !slices.Equal(got.Addresses, c.wantConfirmed) || !slices.Equal(got.UnverifiedIPs, c.wantStatusOnly) {
			t.Errorf("%s: got confirmed IPs %v and status-only IPs %v", name, got.Addresses, got.UnverifiedIPs)
		}
	}
}

// TestAddressesAnnotationRoundTrips checks that the annotation preserves the IPs found on interfaces, and that a
// malformed value yields none.
func TestAddressesAnnotationRoundTrips(t *testing.T) {
	n := Node{InternalIPs: kithtest.Addrs("172.18.0.3", "fc00::3", "172.18.0.3", "203.0.113.9"), ExternalIPs: kithtest.Addrs("198.51.100.7")}
	want := kithtest.Addrs("172.18.0.3", "fc00::3", "198.51.100.7")
	got, err := ParseAddresses(FormatAddresses(n.FilterKnownIPs(kithtest.Addrs("198.51.100.7", "10.244.1.1", "fc00::3", "172.18.0.3"))))
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
	for _, bad := range []string{"172.18.0.3,", "172.18.0.3/24", "node-3", "1.1.1.1,1.1.1.1,1.1.1.1,1.1.1.1,1.1.1.1,1.1.1.1,1.1.1.1,1.1.1.1,1.1.1.1"} {
		if got, err := ParseAddresses(bad); err == nil || got != nil {
			t.Errorf("%q parses as %v, want an error", bad, got)
		}
	}
	if got, err := ParseAddresses(""); got != nil || err != nil {
		t.Errorf("an empty annotation parses as %v, %v, want nil, nil", got, err)
	}
}

// TestGrantedPodCIDRsNeverOverlap generates Nodes with overlapping CIDRs, and checks that the granted CIDRs are
// disjoint, that earlier grants are kept, and that input order does not matter.
func TestGrantedPodCIDRsNeverOverlap(t *testing.T) {
	r := rand.New(rand.NewPCG(testscale.Seed(t, 7), 8))
	for range 300 {
		var nodes []Node
		for i := range 6 {
			n := Node{Name: fmt.Sprint("n", i), UID: fmt.Sprint(r.IntN(2)), Created: time.Unix(int64(r.IntN(3)), 0), InternalIPs: kithtest.Addrs(fmt.Sprintf("10.244.%d.%d", r.IntN(9), r.IntN(4)))}
			for range r.IntN(4) {
				n.RequestedPodCIDRs = append(n.RequestedPodCIDRs, netip.MustParsePrefix(fmt.Sprintf("10.244.%d.0/%d", r.IntN(8), 21+r.IntN(4))))
			}
			nodes = append(nodes, n)
		}
		before := Grant(testBounds(), nodes[:3], nil).Nodes
		g := Grant(testBounds(), nodes, before)
		var granted []netip.Prefix
		for _, n := range g.Nodes {
			for _, cidr := range n.PodCIDRs {
				if slices.ContainsFunc(granted, cidr.Overlaps) {
					t.Fatalf("%s of node %s overlaps another node's CIDR: %v", cidr, n.Name, g.Nodes)
				}
				granted = append(granted, cidr)
			}
		}
		for _, n := range before {
			for _, cidr := range n.PodCIDRs {
				if !slices.Contains(grantedTo(g, n.Name), cidr.String()) {
					t.Fatalf("node %s lost %s to a newcomer: %v", n.Name, cidr, g.Problems)
				}
			}
		}
		r.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
		if diff := cmp.Diff(g, Grant(testBounds(), nodes, before), cmpopts.EquateComparable(netip.Prefix{}, netip.Addr{})); diff != "" {
			t.Fatalf("the result depends on the input order: %s", diff)
		}
	}
}
