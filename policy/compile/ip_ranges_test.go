package compile

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

func addrWithLastOctet(i int) netip.Addr { return netip.AddrFrom4([4]byte{0, 0, 0, byte(i)}) }

func randomLastOctetRange(r *rand.Rand) addrRange {
	from := r.IntN(256)
	return addrRange{addrWithLastOctet(from), addrWithLastOctet(from + r.IntN(256-from))}
}

func formatRanges(rs []addrRange) []string {
	var out []string
	for _, r := range rs {
		out = append(out, r.from.String()+"-"+r.to.String())
	}
	return out
}

func TestIPBlockOmitsExceptedCIDRsAndCoversTunnelIPsOfMatchingNodes(t *testing.T) {
	nodes := twoNodeNetwork().Nodes
	tests := []struct {
		name   string
		cidr   string
		except []string
		want   []string
	}{
		{"plain", "11.0.0.0/8", nil, []string{"11.0.0.0-11.255.255.255"}},
		{"host bits are ignored", "11.1.2.3/8", nil, []string{"11.0.0.0-11.255.255.255"}},
		{"one exception", "11.0.0.0/8", []string{"11.1.0.0/16"}, []string{"11.0.0.0-11.0.255.255", "11.2.0.0-11.255.255.255"}},
		{"exception at the start", "11.0.0.0/8", []string{"11.0.0.0/9"}, []string{"11.128.0.0-11.255.255.255"}},
		{"nested exceptions", "11.0.0.0/8", []string{"11.0.0.0/9", "11.1.0.0/16"}, []string{"11.128.0.0-11.255.255.255"}},
		{"exceptions cover the whole CIDR", "11.0.0.0/8", []string{"11.0.0.0/9", "11.128.0.0/9"}, nil},
		{"everything", "0.0.0.0/0", []string{"172.18.0.0/16"},
			[]string{"0.0.0.0-10.244.1.0", "10.244.1.2-10.244.2.0", "10.244.2.2-172.17.255.255", "172.19.0.0-255.255.255.255"}},
		{"exception at the end", "255.0.0.0/8", []string{"255.255.0.0/16"}, []string{"255.0.0.0-255.254.255.255"}},
		{"exception of the other IP family", "fd00::/8", []string{"10.0.0.0/8"}, []string{"fd00::-fdff:ffff:ffff:ffff:ffff:ffff:ffff:ffff"}},
		{"node IP also matches its mesh IP", "172.18.0.3/32", nil, []string{"10.244.2.1-10.244.2.1", "172.18.0.3-172.18.0.3"}},
		{"pod CIDR excludes mesh IPs", "10.244.0.0/16", nil, []string{"10.244.0.0-10.244.1.0", "10.244.1.2-10.244.2.0", "10.244.2.2-10.244.255.255"}},
		{"mesh IP stays if its node has no IP of that family", "fd00:2::/64", nil, []string{"fd00:2::-fd00:2::ffff:ffff:ffff:ffff"}},
		{"mesh IP of an excepted node is excluded", "172.18.0.2/31", []string{"172.18.0.2/32"}, []string{"10.244.2.1-10.244.2.1", "172.18.0.3-172.18.0.3"}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			b := policy.IPBlock{CIDR: netip.MustParsePrefix(tt.cidr), Except: mustPrefixes(tt.except...)}
			if d := cmp.Diff(tt.want, formatRanges(mergeRanges(alignMeshIPs(mergeRanges(ipBlockRanges(b)), policy.Accept, nodes)))); d != "" {
				t.Errorf("(-want +got)\n%s", d)
			}
		})
	}
}

func TestRangeSubtractionRemovesExactlyTheExcludedIPs(t *testing.T) {
	r := rand.New(rand.NewPCG(testscale.Seed(t, 1), 0))
	for range 300 {
		whole := randomLastOctetRange(r)
		holes := []addrRange{randomLastOctetRange(r), randomLastOctetRange(r)}
		left := subtractRanges(whole, holes)
		for i := range 256 {
			a := addrWithLastOctet(i)
			want := whole.contains(a) && !holes[0].contains(a) && !holes[1].contains(a)
			got := 0
			for _, l := range left {
				if l.contains(a) {
					got++
				}
			}
			if got > 1 || (got == 1) != want {
				t.Fatalf("%v minus %v = %v, in which %s wrongly occurs %d times", whole, holes, left, a, got)
			}
		}
	}
}

// TestBlockListsHoldSinglePortsWithoutOverlap checks the restriction that ruleset.ListBlock4 explains.
func TestBlockListsHoldSinglePortsWithoutOverlap(t *testing.T) {
	wide := policy.Peer{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("192.0.0.0/16")}}
	in := clusterWithEgressRules(nil,
		policy.Rule{Peers: cidrPeers(1), Ports: []policy.Port{tcpPorts(65533, 65535)}},
		policy.Rule{Peers: []policy.Peer{wide}, Ports: []policy.Port{tcpPorts(65534, 65534)}},
		policy.Rule{Peers: cidrPeers(2), Ports: []policy.Port{tcpPorts(8000, 8004)}})
	in.Policies[0].Subject = mustSelector(t, "*")
	got, want := map[ruleset.Key]ruleset.Value{}, map[ruleset.Key]ruleset.Value{}
	for port, peer := range map[uint16]policy.Peer{65533: nthCIDRPeer(0), 65534: wide, 65535: nthCIDRPeer(0)} {
		want[ruleset.IntervalKey(prefixRange(peer.Block.CIDR).keyPart(), ruleset.ProtocolPart(6), ruleset.PortPart(port, port))] = ruleset.Value{}
	}
	for name, set := range Compile(in).Sets {
		if strings.HasPrefix(name, ruleset.ListBlock4) {
			maps.Copy(got, set.Elements)
		}
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("elements (-want +got)\n%s", d)
	}
}

func TestPortRangesAreMergedAndSplitFromSinglePorts(t *testing.T) {
	got := mergePorts([]portRange{{17, 5, 9}, {6, 80, 80}, {6, 81, 90}, {6, 85, 86}, {6, 65535, 65535}, {6, 100, 65535}})
	want := []portRange{{6, 80, 90}, {6, 100, 65535}, {17, 5, 9}}
	if d := cmp.Diff(want, got, cmp.AllowUnexported(portRange{})); d != "" {
		t.Errorf("merge (-want +got)\n%s", d)
	}
	single, wide := splitSinglePorts([]portRange{{6, 80, 80}, {6, 85, 85}, {6, 81, 90}, {17, 85, 85}})
	if d := cmp.Diff([]portRange{{6, 80, 80}, {17, 85, 85}}, single, cmp.AllowUnexported(portRange{})); d != "" {
		t.Errorf("singles (-want +got)\n%s", d)
	}
	if d := cmp.Diff([]portRange{{6, 81, 90}}, wide, cmp.AllowUnexported(portRange{})); d != "" {
		t.Errorf("wide (-want +got)\n%s", d)
	}
}
