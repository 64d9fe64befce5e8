package overlay

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

// defaultCluster returns three dual-stack nodes that advertise FromPods. Node a is the local one.
func defaultCluster() (nodes []Node) {
	for i, name := range []string{"a", "b", "c"} {
		ips := kithtest.Addrs(fmt.Sprint("192.0.2.", i+1), fmt.Sprint("2001:db8::", i+1))
		nodes = append(nodes, Node{
			Name: name, NodeTraffic: FromPods, SigningKey: "key", EndpointIPs: ips[:1], InterfaceIPs: ips, InternalIPs: ips,
			PodCIDRs: kithtest.Prefixes(fmt.Sprintf("10.244.%d.0/24", i), fmt.Sprintf("fd00:%d::/64", i)),
		})
	}
	return nodes
}

func TestPodTargetsAreIPsOfAdvertisingNodes(t *testing.T) {
	const everyIP, onlyC = "[192.0.2.2 192.0.2.3 2001:db8::2 2001:db8::3]", "[192.0.2.3 2001:db8::3]"
	floating := netip.MustParseAddr("192.0.2.99")
	for name, c := range map[string]struct {
		change func(r *Routing, n []Node)
		want   string
	}{
		"default":                    {func(*Routing, []Node) {}, everyIP},
		"before the own annotation":  {func(_ *Routing, n []Node) { n[0].NodeTraffic = "" }, "[]"},
		"until its removal":          {func(r *Routing, _ []Node) { r.EncryptPodsToNodes = false }, everyIP},
		"turned off":                 {func(r *Routing, n []Node) { r.EncryptPodsToNodes, n[0].NodeTraffic = false, "" }, "[]"},
		"a peer with encryptNodes":   {func(_ *Routing, n []Node) { n[1].NodeTraffic = FromAllNodes }, everyIP},
		"a peer without the feature": {func(_ *Routing, n []Node) { n[1].NodeTraffic = FromOtherSites }, onlyC},
		"another site":               {func(_ *Routing, n []Node) { n[1].Labels = map[string]string{SiteLabel: "far"} }, everyIP},
		"a peer on a VPN":            {func(_ *Routing, n []Node) { n[1].NodeTraffic = "pods 192.0.2.2,2001:db8::2" }, onlyC},
		"the own IPv4 is on a VPN":   {func(_ *Routing, n []Node) { n[0].NodeTraffic = "pods 192.0.2.1" }, "[2001:db8::2 2001:db8::3]"},
		"no IPv6 pods":               {func(_ *Routing, n []Node) { n[0].PodCIDRs = n[0].PodCIDRs[:1] }, "[192.0.2.2 192.0.2.3]"},
		"outside nodeTraffic.cidrs":  {func(r *Routing, _ []Node) { r.NodeCIDRs = kithtest.Prefixes("192.0.2.0/24") }, "[192.0.2.2 192.0.2.3]"},
		"a listed mesh IP": {func(_ *Routing, n []Node) {
			n[1].InterfaceIPs = append(n[1].InterfaceIPs, MeshAddress(n[1].PodCIDRs[0]))
		}, everyIP},
		"a floating IP of two nodes": {func(_ *Routing, n []Node) {
			n[1].InterfaceIPs, n[2].InterfaceIPs = append(n[1].InterfaceIPs, floating), append(n[2].InterfaceIPs, floating)
		}, everyIP},
		"another node lists the same": {func(_ *Routing, n []Node) { n[2].InterfaceIPs = append(n[2].InterfaceIPs, n[1].EndpointIPs...) }, everyIP},
	} {
		routing, nodes := Routing{EncryptPodsToNodes: true}, defaultCluster()
		c.change(&routing, nodes)
		if got := fmt.Sprint(routing.PodTargets("a", nodes).All()); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestDNSServerOnNodeIsResolverUnlessNodeCIDRsConfirmIt(t *testing.T) {
	nodes := defaultCluster()
	routing := Routing{EncryptPodsToNodes: true, Bounds: PodCIDRBounds{ReservedRanges: []ReservedRange{Reserve(nodes[1].InterfaceIPs[0], DNSServer)}}}
	if got := routing.PodTargets("a", nodes); !slices.Equal(got.Resolvers, nodes[1].EndpointIPs) || !slices.Contains(got.All(), nodes[1].InterfaceIPs[0]) {
		t.Errorf("got resolvers %v among %v, want %v in both", got.Resolvers, got.All(), nodes[1].EndpointIPs)
	}
	routing.NodeCIDRs = kithtest.Prefixes("192.0.2.0/24")
	if got := routing.PodTargets("a", nodes).Resolvers; len(got) > 0 {
		t.Errorf("with nodeTraffic.cidrs, got resolvers %v, want none", got)
	}
}

// computeDefault returns the mesh of node a, for which 203.0.113.0/24 is outside nodeTraffic.cidrs.
func computeDefault(nodes []Node) (Mesh, []ProblemKind) {
	routing := Routing{EncryptPodsToNodes: true, NodeCIDRs: kithtest.Prefixes("192.0.2.0/24", "2001:db8::/64")}
	mesh, problems := Compute(Local{Name: "a", UnderlayMTU: 1500, Routing: &routing}, nodes, nil, nil)
	var kinds []ProblemKind
	for _, p := range problems {
		if p.Kind != ClaimMissing {
			kinds = append(kinds, p.Kind)
		}
	}
	return mesh, kinds
}

// TestDefaultRulesSelectOnlyByMark matters because a rule that selects a port makes the kernel dissect every packet.
func TestDefaultRulesSelectOnlyByMark(t *testing.T) {
	mesh, problems := computeDefault(defaultCluster())
	const want = "[ipv4 74: fwmark 0x47000000/0x47000000 lookup 7956 ipv4 74: fwmark 0xf000000/0xf000000 lookup 7957 " +
		"ipv6 74: fwmark 0x47000000/0x47000000 lookup 7956 ipv6 74: fwmark 0xf000000/0xf000000 lookup 7957]"
	if got := fmt.Sprint(mesh.Rules); got != want || len(problems) > 0 {
		t.Errorf("got the rules %s and problems %v, want %s and none", got, problems, want)
	}
}

func TestNoMarkSelectsTheTableOfAnother(t *testing.T) {
	marks := []uint32{UnderlayMark, TunnelMark, EgressMark, rerouteMark, PodsToNodesMark, LocalRepliesMark}
	for _, mark := range marks {
		for _, own := range []uint32{PodsToNodesMark, LocalRepliesMark} {
			isIntended := mark == own || mark == rerouteMark && own == LocalRepliesMark
			if !isIntended && (mark&own == own || mark&own == mark) {
				t.Errorf("got the marks %#x and %#x, want neither to have all bits of the other", mark, own)
			}
		}
	}
}

func TestPodTargetProblemsAreReported(t *testing.T) {
	for name, c := range map[string]struct {
		change    func(n []Node)
		want      []ProblemKind
		protectsB bool
	}{
		"an agent without the feature":    {func(n []Node) { n[1].NodeTraffic = "" }, []ProblemKind{PodsToNodePending}, false},
		"a node without an agent":         {func(n []Node) { n[1].NodeTraffic, n[1].SigningKey = "", "" }, nil, false},
		"a VPN":                           {func(n []Node) { n[0].NodeTraffic, n[1].NodeTraffic = "pods 192.0.2.1", "pods 192.0.2.2" }, nil, true},
		"only the peer is on a VPN":       {func(n []Node) { n[1].NodeTraffic = "pods 192.0.2.2" }, nil, false},
		"only this node is on a VPN":      {func(n []Node) { n[0].NodeTraffic = "pods 192.0.2.1" }, nil, false},
		"an IP that the settings exclude": {func(n []Node) { n[1].InterfaceIPs = append(n[1].InterfaceIPs, netip.MustParseAddr("203.0.113.2")) }, nil, true},
		"a reused endpoint":               {func(n []Node) { n[2].EndpointIPs, n[2].InterfaceIPs = n[1].EndpointIPs, n[1].EndpointIPs }, []ProblemKind{AddressReused}, false},
		"a shared ExternalIP":             {func(n []Node) { n[2].ExternalIPs = n[1].EndpointIPs }, []ProblemKind{DuplicateAddress}, true},
	} {
		nodes := defaultCluster()
		c.change(nodes)
		mesh, got := computeDefault(nodes)
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got the problems %v, want %v", name, got, c.want)
		}
		if got := slices.Contains(mesh.ProtectedFromPods, "b"); got != c.protectsB {
			t.Errorf("%s: got b as protected: %t, want %t", name, got, c.protectsB)
		}
	}
}

func FuzzNodeTraffic(f *testing.F) {
	f.Add("pods 100.64.0.1,fd7a::1")
	f.Fuzz(func(t *testing.T, value string) {
		_, ips := ParseNodeTraffic(value)
		published := Routing{EncryptPodsToNodes: true, VPNIPs: ips}.NodeTraffic(nil)
		if mode, got := ParseNodeTraffic(published); mode != FromPods || !slices.Equal(got, ips) {
			t.Errorf("%q: got the mode %q and %v, want %q and %v", published, mode, got, FromPods, ips)
		}
	})
}
