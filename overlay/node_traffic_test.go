package overlay

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/internal/kithtest"
)

// encryptingCluster returns the test cluster after every agent has advertised encryptNodes.
func encryptingCluster() []Node {
	nodes := testCluster()
	for i := range nodes {
		nodes[i].InterfaceIPs = nodes[i].InternalIPs
		nodes[i].SigningKey = "key"
		nodes[i].NodeTraffic = FromAllNodes
	}
	return nodes
}

// threeSiteCluster returns the test cluster with each node in its own site, and node b as the hub that relays between
// the sites.
func threeSiteCluster() []Node {
	nodes := encryptingCluster()
	for i := range nodes {
		nodes[i].Labels, nodes[i].NodeTraffic = map[string]string{SiteLabel: nodes[i].Name}, FromOtherSites
	}
	nodes[1].Endpoint, nodes[1].Hub = "192.0.2.1", "192.0.2.1:51820"
	return nodes
}

func computeWithRouting(r Routing, nodes []Node, paths map[string]Path) (Mesh, []Problem) {
	l := testLocal()
	r.ExemptPorts, r.GossipPort = []uint16{6443}, 7950
	l.Routing = &r
	return Compute(l, nodes, claimsFor(nodes), paths)
}

// tableAndPeer returns the routing table for an address and the peer that has it as an allowed IP, as in "7952 c".
func tableAndPeer(m Mesh, address string) string {
	cidr, table, peer := hostPrefix(netip.MustParseAddr(address)), 0, "nobody"
	for _, r := range m.Routes {
		if r.CIDR == cidr && slices.Contains(m.Fallbacks, Fallback{CIDR: cidr, Table: r.Table}) {
			table += r.Table
		}
	}
	for _, p := range m.Lanes[0].Peers {
		if slices.Contains(p.AllowedIPs, cidr) {
			peer = strings.TrimPrefix(peer+"+"+p.Name, "nobody+")
		}
	}
	return fmt.Sprint(table, " ", peer)
}

func TestNodeIPIsTunneledOnlyIfAdvertisedAndOwned(t *testing.T) {
	const address = "172.18.0.3" // node c's IP
	on := Routing{EncryptNodes: true}
	established, _ := computeWithRouting(on, encryptingCluster(), nil)
	dns := PodCIDRBounds{ReservedRanges: []ReservedRange{Reserve(netip.MustParseAddr(address), "this node's DNS server")}}
	steal := func(n []Node) { n[1].InterfaceIPs = append(n[1].InterfaceIPs, n[2].InterfaceIPs...) }
	for _, tt := range []struct {
		name    string
		routing Routing
		change  func([]Node)
		want    string
		problem ProblemKind
	}{
		{"both advertise", on, func([]Node) {}, "7952 c", ""},
		{"accepted before this node advertises", on, func(n []Node) { n[0].NodeTraffic = "" }, "0 c", ""},
		{"the peer does not advertise", on, func(n []Node) { n[2].NodeTraffic = "" }, "0 c", NodeTrafficPending},
		{"turned off but still advertised", Routing{}, func([]Node) {}, "7952 c", ""},
		{"off", Routing{}, func(n []Node) { n[0].NodeTraffic = "" }, "0 nobody", ""},
		{"IP is only in the Node's status", on, func(n []Node) { n[2].InterfaceIPs = nil }, "0 nobody", ""},
		{"the peer has lost the IP", on, func(n []Node) { n[2].InterfaceIPs, n[2].LostIPs = nil, n[2].InterfaceIPs }, "7952 c", ""},
		{"this node has lost its source IP", on, func(n []Node) { n[0].InterfaceIPs, n[0].LostIPs = nil, n[0].InterfaceIPs }, "7952 c", ""},
		{"an older node lists the same IP", Routing{EncryptNodes: true, CurrentMesh: established}, steal, "7952 c", AddressReused},
		{"two nodes list the IP and no peer has it yet", on, steal, "7952 nobody", AddressReused},
		{"another node lists the IP before its owner has an agent", on, func(n []Node) { steal(n); n[2].InterfaceIPs = nil }, "7952 nobody", AddressReused},
		{"the local node has the same IP", on, func(n []Node) { n[0].InterfaceIPs = n[2].InterfaceIPs }, "0 nobody", AddressReused},
		{"IP is a DNS server", Routing{EncryptNodes: true, Bounds: dns}, func([]Node) {}, "0 c", NodeTrafficRefused},
		{"IP is a DNS server inside the node CIDRs", Routing{EncryptNodes: true, Bounds: dns, NodeCIDRs: kithtest.Prefixes("172.18.0.0/24")}, func([]Node) {}, "7952 c", ""},
		{"IP is outside the node CIDRs", Routing{EncryptNodes: true, NodeCIDRs: kithtest.Prefixes("172.18.0.0/31", "172.18.0.2/32")}, func([]Node) {}, "0 nobody", NodeTrafficRefused},
		{"a Service address", Routing{EncryptNodes: true, Bounds: PodCIDRBounds{ServiceCIDRs: kithtest.Prefixes(address + "/32")}}, func([]Node) {}, "0 nobody", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			nodes := encryptingCluster()
			tt.change(nodes)
			m, problems := computeWithRouting(tt.routing, nodes, nil)
			if got := tableAndPeer(m, address); got != tt.want {
				t.Errorf("table and peer: %s, want %s", got, tt.want)
			}
			if len(problems) > 1 || (len(problems) == 1) != (tt.problem != "") || tt.problem != "" && problems[0].Kind != tt.problem {
				t.Errorf("problems: %v, want %q", problems, tt.problem)
			}
		})
	}
}

func TestNodeIPStaysRoutedIntoTunnelWithoutPeer(t *testing.T) {
	l, nodes := testLocal(), encryptingCluster()
	l.Routing = &Routing{EncryptNodes: true}
	m, _ := Compute(l, nodes, claimsFor(nodes[:2]), nil)
	if got := tableAndPeer(m, "172.18.0.3"); got != "7952 nobody" {
		t.Errorf("without a claim: %s, want a route into the tunnel and no peer", got)
	}
}

func TestSourcePortRangeExcludesPortsThatBypassTunnel(t *testing.T) {
	for want, exempt := range map[string][]uint16{"10251-51819": {22, 6443}, "16444-49999": {50001, 16443, 50000, 65535}} {
		first, last := Routing{ExemptPorts: exempt, GossipPort: 7950}.SourcePorts(51820)
		if got := fmt.Sprintf("%d-%d", first, last); got != want {
			t.Errorf("with the exempt ports %v: %s, want %s", exempt, got, want)
		}
	}
}

func TestMultiSitePlansMatchGolden(t *testing.T) {
	plain := mustCompute(t, testCluster(), claimsFor(testCluster()))
	nodes := threeSiteCluster()
	sites := NewSites("a", nodes)
	relayed := netip.AddrPortFrom(sites.RelayAddress(sites.Hubs[0], "c"), 51820)
	want, problems := computeWithRouting(Routing{VirtualIPs: kithtest.Prefixes("172.18.0.100/32")}, nodes, map[string]Path{
		"b": {Endpoints: [2]netip.AddrPort{sites.Hubs[0].Endpoint, withLanePort(sites.Hubs[0].Endpoint, 1)}},
		"c": {Endpoints: [2]netip.AddrPort{relayed, withLanePort(relayed, 1)}},
	})
	if len(problems) > 0 || sites.RelayHub(relayed) != "b" {
		t.Errorf("problems: %v; the relay is %q", problems, sites.RelayHub(relayed))
	}
	kithtest.Golden(t, "testdata/sites.txt", Diff(plain, want).String()+"\n"+Diff(want, plain).String())
	if got := want.PodCIDRs()["b"]; !slices.Equal(got, nodes[1].PodCIDRs) {
		t.Errorf("the hub's pod CIDRs: %s", got)
	}
}

func TestMigrationSkipsUnmigratedNodes(t *testing.T) {
	migration := Routing{Migration: Migration{Interfaces: []string{"flannel.1"}, Nodes: []string{"b", "c"}}}
	nodes := testCluster()
	nodes[1].SigningKey = "key"
	m, problems := computeWithRouting(migration, nodes, nil)
	if len(problems) != 1 || problems[0].Kind != NotMigrated || problems[0].Node != "c" || len(m.Lanes[0].Peers) != 1 {
		t.Errorf("problems %v and peers %v, want only c not migrated", problems, m.Lanes[0].Peers)
	}
	kithtest.Golden(t, "testdata/migration.txt", Diff(Mesh{}, m).String()+"\n"+Diff(m, mustCompute(t, nodes, claimsFor(nodes))).String())

	migration.Migration.Nodes = []string{"b"}
	if m, _ = computeWithRouting(migration, nodes, nil); len(m.Routes) != 4 {
		t.Errorf("routes %v: a node that is not listed must be routed into the tunnel", m.Routes)
	}
}

func TestHubEndpointsAreValidated(t *testing.T) {
	for text, want := range map[string]string{
		"": "", "192.0.2.7": "192.0.2.7:51820", " 192.0.2.7:4000\n": "192.0.2.7:4000", "2001:db8::1": "[2001:db8::1]:51820",
		"hub.example.com": "last", "192.0.2.300": "last", "127.0.0.1": "last", "192.0.2.7:65535": "last", "192.0.2.7:0": "last", "248.0.0.1": "last",
	} {
		if got := (Node{Endpoint: text, Hub: "last"}).DesiredHub(51820); got != want {
			t.Errorf("endpoint %q is advertised as %q, want %q", text, got, want)
		}
	}
	for name, tt := range map[string]struct {
		change func(*Node)
		hubs   int
		want   []ProblemKind
	}{
		"endpoint annotation becomes malformed": {func(n *Node) { n.Endpoint = "x" }, 1, []ProblemKind{HubEndpointInvalid}},
		"in a pod CIDR":                         {func(n *Node) { n.Hub = "10.244.3.9:51820" }, 0, []ProblemKind{HubEndpointInvalid, NoHub}},
		"hub annotation not published yet":      {func(n *Node) { n.Hub = "" }, 0, []ProblemKind{NoHub}},
		"node traffic not published":            {func(n *Node) { n.NodeTraffic = "" }, 0, []ProblemKind{SitesUnsupported, NoHub}},
	} {
		nodes := threeSiteCluster()
		tt.change(&nodes[1])
		s := NewSites("a", nodes)
		var got []ProblemKind
		for _, p := range s.problems {
			got = append(got, p.Kind)
		}
		if diff := cmp.Diff(tt.want, got); diff != "" || len(s.Hubs) != tt.hubs {
			t.Errorf("%s: %d hubs, want %d; problems (-want +got):\n%s", name, len(s.Hubs), tt.hubs, diff)
		}
	}
}

// TestRelayAddressesAreStable checks that relay addresses are unique and do not change when nodes join, with enough
// nodes for hash collisions.
func TestRelayAddressesAreStable(t *testing.T) {
	nodes := threeSiteCluster()
	for i := range 5000 {
		nodes = append(nodes, Node{Name: fmt.Sprintf("ip-%x", uint32(i)*2654435761), Created: nodes[len(nodes)-1].Created.Add(1)})
	}
	older, all := NewSites("a", nodes[:2500]), NewSites("c", slices.SortedFunc(slices.Values(nodes), func(a, b Node) int { return compareOldestFirst(b, a) }))
	seen := map[netip.Addr]bool{}
	for i, n := range nodes {
		address := all.RelayAddress(all.Hubs[0], n.Name)
		if seen[address] || !IsRelayAddress(address) || i < 2500 && address != older.RelayAddress(older.Hubs[0], n.Name) {
			t.Fatalf("%s has %s, which is taken, out of range, or changed when other nodes joined", n.Name, address)
		}
		seen[address] = true
	}
}

func FuzzNATEndpoints(f *testing.F) {
	f.Add("a 192.0.2.1:1 [2001:db8::1]:2\nb 127.0.0.1:1 192.0.2.1:2\nc 192.0.2.1 x\r\n")
	f.Fuzz(func(t *testing.T, text string) {
		parsed := ParseNATEndpoints(text)
		for name, at := range parsed {
			if !at[0].Addr().IsGlobalUnicast() || IsRelayAddress(at[1].Addr()) || at[0].Port() == 0 {
				t.Fatalf("%s has the endpoints %s", name, at)
			}
		}
		if again := ParseNATEndpoints(parsed.String()); len(text) < maxNATEndpointsBytes/2 && !maps.Equal(parsed, again) {
			t.Fatalf("%v became %v", parsed, again)
		}
	})
}

func TestPrivilegedSourcePortRangeExcludesPortsThatBypassTunnel(t *testing.T) {
	for want, exempt := range map[string][]uint16{"512-1023": {22, 443, 6443}, "637-1022": {636, 1023}} {
		first, last := Routing{ExemptPorts: exempt, GossipPort: 7950}.PrivilegedSourcePorts(51820)
		if got := fmt.Sprintf("%d-%d", first, last); got != want {
			t.Errorf("with the exempt ports %v: got %s, want %s", exempt, got, want)
		}
	}
}

func TestRoutingRulesPrecedeRulesOfOtherSoftware(t *testing.T) {
	for foreign, want := range map[int]string{0: "68-74", 9: "68-74", 10: "3-9", 64: "53-59", 65: "58-64", 69: "58-64", 70: "63-69", 74: "63-69", 75: "68-74"} {
		m, _ := computeWithRouting(Routing{EncryptNodes: true, FirstForeignRule: map[Family]int{IPv4: foreign}}, encryptingCluster(), nil)
		var priorities []int
		for _, r := range m.Rules {
			if r.Family == IPv4 {
				priorities = append(priorities, r.Priority, r.Target())
			}
		}
		if got := fmt.Sprintf("%d-%d", slices.Min(priorities), slices.Max(priorities)); got != want {
			t.Errorf("with a foreign rule at %d: got priorities %s, want %s", foreign, got, want)
		}
	}
}

func TestPodShortcutPrecedesAllRulesUnlessItWouldSkipOneThatMatters(t *testing.T) {
	betweenPodCIDRs := encryptingCluster()
	betweenPodCIDRs[1].InterfaceIPs = []netip.Addr{netip.MustParseAddr("10.244.0.7")}
	for name, tt := range map[string]struct {
		routing Routing
		nodes   []Node
		want    string
	}{
		"node encryption":                     {Routing{EncryptNodes: true}, encryptingCluster(), "[ipv4 68: from 10.244.0.0/22 to 10.244.0.0/22 goto 74]"},
		"no rules to skip":                    {Routing{}, testCluster(), "[]"},
		"a strict reverse path check":         {Routing{EncryptNodes: true, StrictReversePath: []Family{IPv4}}, encryptingCluster(), "[]"},
		"a node IP between the nodes' ranges": {Routing{EncryptNodes: true}, betweenPodCIDRs, "[]"},
	} {
		m, _ := computeWithRouting(tt.routing, tt.nodes, nil)
		early := slices.DeleteFunc(m.Rules, func(r Rule) bool { return r.Family != IPv4 || r.Priority >= exemptPriority })
		if got := fmt.Sprint(early); got != tt.want {
			t.Errorf("%s: got %s, want %s", name, got, tt.want)
		}
	}
}

func TestBlockedTunnelDefersNodeRoutesOnlyIfNoneExistYet(t *testing.T) {
	established, _ := computeWithRouting(Routing{EncryptNodes: true}, encryptingCluster(), nil)
	for name, tt := range map[string]struct {
		current Mesh
		want    string
	}{
		"after a reboot":                {Mesh{}, "0 c"},
		"after a reboot, with a hub":    {Mesh{Fallbacks: []Fallback{{CIDR: RelayRange(), Table: MeshTable}}}, "0 c"},
		"after a restart":               {established, "7952 c"},
		"after the routes were flushed": {Mesh{Rules: established.Rules}, "7952 c"},
		"after the rules were flushed":  {Mesh{Fallbacks: established.Fallbacks}, "7952 c"},
	} {
		m, _ := computeWithRouting(Routing{EncryptNodes: true, TunnelClosed: true, CurrentMesh: tt.current}, encryptingCluster(), nil)
		if got := tableAndPeer(m, "172.18.0.3"); got != tt.want {
			t.Errorf("%s: got table and peer %s, want %s", name, got, tt.want)
		}
	}
}

func TestCleartextIsBlockedOnlyForRoutedAndAdvertisedNodeIPs(t *testing.T) {
	const address = "172.18.0.3" // node c's IP
	established, _ := computeWithRouting(Routing{EncryptNodes: true}, encryptingCluster(), nil)
	withdrawn := encryptingCluster()
	withdrawn[2].NodeTraffic = ""
	for name, tt := range map[string]struct {
		nodes             []Node
		mesh              Mesh
		guarded, sameSite bool
	}{
		"routed and advertised": {encryptingCluster(), established, true, true},
		"not routed yet":        {encryptingCluster(), Mesh{}, false, false},
		"no longer advertised":  {withdrawn, established, false, false},
		"in another site":       {threeSiteCluster(), established, true, false},
	} {
		all, sameSite := GuardedAddresses(tt.nodes[0], tt.nodes, tt.mesh.RoutedNodeAddresses())
		if addr := netip.MustParseAddr(address); slices.Contains(all, addr) != tt.guarded || slices.Contains(sameSite, addr) != tt.sameSite {
			t.Errorf("%s: got %v, in this site %v; want %s guarded: %t, in this site: %t", name, all, sameSite, addr, tt.guarded, tt.sameSite)
		}
	}
}
