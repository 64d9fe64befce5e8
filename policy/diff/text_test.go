package diff

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// TestCIDRSummaryCoversExactlyTheGivenNetworks checks that the result of ipBlocks contains a sample IP of each given
// CIDR, and no sample IP of any other CIDR that a policy mentions.
func TestCIDRSummaryCoversExactlyTheGivenNetworks(t *testing.T) {
	networks := 0
	for seed := range testscale.Seeds(t, 200) {
		r := random.New(seed)
		c := random.Cluster(r)
		endpoints := slices.DeleteFunc(CompareExisting(c, policy.Cluster{Policies: c.Policies}, ByCause).Endpoints, func(e *Endpoint) bool { return e.Type != Network })
		var some []*Endpoint
		for _, e := range endpoints {
			if r.IntN(2) == 0 {
				some = append(some, e)
			}
		}
		blocks := ipBlocks(some)
		for _, e := range endpoints {
			networks++
			sample := e.sampleAddrs[familyIndex(e.prefix.Addr())]
			in := slices.ContainsFunc(blocks, func(b policy.IPBlock) bool { return b.Contains(sample) })
			if in != slices.Contains(some, e) && !e.unreferenced {
				t.Fatalf("seed %d: %s (%s) in %v: got %t, want %t", seed, e.Name, sample, blocks, in, !in)
			}
		}
	}
	if networks < 1000 {
		t.Errorf("checked %d networks, want at least 1000", networks)
	}
}

func TestPortRangesAreFormattedInShortestForm(t *testing.T) {
	tcp, udp, sctp := PortRange{identity.TCP, 0, 65535}, PortRange{identity.UDP, 0, 65535}, PortRange{identity.SCTP, 0, 65535}
	for want, ranges := range map[string][]PortRange{
		"all ports":                      {tcp, udp, sctp, {}},
		"all ports but ICMP and others":  {tcp, udp, sctp},
		"all ports but 80/TCP":           {{identity.TCP, 0, 79}, {identity.TCP, 81, 65535}, udp, sctp, {}},
		"80/TCP, 8000-8080/UDP":          {{identity.TCP, 80, 80}, {identity.UDP, 8000, 8080}},
		"all TCP":                        {tcp},
		"ICMP and others":                {{}},
		"all TCP, 53/UDP":                {tcp, {identity.UDP, 53, 53}},
		"all ports but 0/TCP, 65535/TCP": {{identity.TCP, 1, 65534}, udp, sctp, {}},
	} {
		if got := FormatPorts(ranges); got != want {
			t.Errorf("%v: %s, want %s", ranges, got, want)
		}
	}
}

// TestDiffReportsAddedAndRemovedPodsAndNodes checks Result.RemovedEndpoints and Result.AddedEndpoints. A pod whose IP
// family changed appears in both lists.
func TestDiffReportsAddedAndRemovedPodsAndNodes(t *testing.T) {
	pod := func(name, address string) identity.Pod {
		return identity.Pod{Namespace: "a", Name: name, Addresses: []netip.Addr{netip.MustParseAddr(address)}}
	}
	before := policy.Cluster{Namespaces: []identity.Namespace{{Name: "a"}}, Pods: []identity.Pod{pod("stays", "10.0.0.1"), pod("goes", "10.0.0.2"), pod("six", "10.0.0.3")}, Nodes: []policy.Node{{Name: "one"}}}
	after := before
	after.Pods, after.Nodes = []identity.Pod{pod("stays", "10.0.0.2"), pod("comes", "10.0.0.1"), pod("six", "fd00::3")}, nil
	r := CompareExisting(before, after, ByCause)
	if want := []string{"node one", "pod a/goes", "pod a/six"}; !slices.Equal(r.RemovedEndpoints, want) {
		t.Errorf("got the removed endpoints %v, want %v", r.RemovedEndpoints, want)
	}
	if want := []string{"pod a/comes", "pod a/six"}; !slices.Equal(r.AddedEndpoints, want) || len(r.Lines) > 0 {
		t.Errorf("got the added endpoints %v and lines %v, want %v and no lines", r.AddedEndpoints, r.Lines, want)
	}
}
