package nodefirewall_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

// randomVersions returns two lists of objects with random selectors. Some objects are in both lists.
func randomVersions(t *testing.T, r *rand.Rand) (versions [2][]nodefirewall.NodeFirewall) {
	for n := range 4 {
		objects := append(firewalltest.RandomInput(t, r, testTime).Firewalls, singlePortObject("", firewalltest.Pick(r, firewalltest.Ports()...)))
		for i, o := range objects[r.IntN(len(objects)):] {
			o = firewalltest.Confirmed(o)
			o.Name = fmt.Sprint(n, "-", i)
			o.Selector, _ = labels.Parse(firewalltest.Pick(r, "", "a=1", "a=2", "a!=1", "a", "b", "!b", "a=1,b", "c notin (1,2)", "c in (1,2),!b"))
			for _, v := range firewalltest.Pick(r, []int{0}, []int{1}, []int{0, 1}, []int{0, 1}, []int{0, 1}) {
				versions[v] = append(versions[v], o)
			}
		}
	}
	return versions
}

// singlePortObject returns an object that opens one TCP port on the nodes that have a label with its name.
func singlePortObject(name string, port uint16) nodefirewall.NodeFirewall {
	rule := nodefirewall.Rule{Ports: []nodefirewall.PortRange{{Protocol: identity.TCP, First: port, Last: port}}}
	return nodefirewall.NodeFirewall{Name: name, Selector: labels.SelectorFromValidatedSet(labels.Set{name: "true"}), Rules: []nodefirewall.Rule{rule}}
}

func TestCompareListsExactlyTheChangedConnections(t *testing.T) {
	network := nodefirewall.Network{PodCIDRs: firewalltest.Network().PodCIDRs}
	for seed := range testscale.Seeds(t, 200) {
		r := rand.New(rand.NewPCG(seed, 1))
		versions := randomVersions(t, r)
		changes, complete := nodefirewall.Compare(versions[0], versions[1], network, testTime)
		if !complete {
			t.Fatalf("seed %d: got an incomplete result", seed)
		}
		for range 200 {
			c, node := randomConnection(r), labels.Set{}
			for _, key := range []string{"a", "b", "c"} {
				if r.IntN(2) == 0 {
					node[key] = fmt.Sprint(1 + r.IntN(3))
				}
			}
			allows := func(v int) bool {
				return nodefirewall.Enforced(nodefirewall.Select(versions[v], node), network, testTime).Decide(c).Allowed
			}
			port, toPod, was, is := c.Dialed.Port(), c.Dialed != c.Server, allows(0), allows(1)
			listed := slices.ContainsFunc(changes, func(change nodefirewall.Change) bool {
				return change.Nodes.Contains(node) && change.Allowed == is && (toPod || !change.OnlyToPods) &&
					slices.ContainsFunc(change.From, func(p netip.Prefix) bool { return p.Contains(c.Client) }) &&
					(change.To == nil || slices.ContainsFunc(change.To, func(p netip.Prefix) bool { return p.Contains(c.Dialed.Addr()) })) &&
					slices.ContainsFunc(change.Ports, func(p nodefirewall.PortRange) bool {
						return p.Protocol == 0 && c.Protocol == 47 || p.Protocol == c.Protocol && p.First <= port && port <= p.Last
					})
			})
			// An unchanged verdict may be listed in two cases. A change of a management port need not apply to pods,
			// and the node's own DHCP port is always open.
			if was != is && !listed || was == is && listed && !toPod && port != 68 {
				t.Fatalf("seed %d, %+v on a node with %v: got listed %t for a change from %t to %t: %+v", seed, c, node, listed, was, is, changes)
			}
		}
	}
}

func TestUnrelatedObjectsDoNotMultiplyTheChanges(t *testing.T) {
	var others []nodefirewall.NodeFirewall
	for i := range 40 {
		others = append(others, singlePortObject(fmt.Sprint("role-", i), uint16(2000+i)))
	}
	before, after := append(slices.Clip(others), singlePortObject("edge", 7000)), append(slices.Clip(others), singlePortObject("edge", 7001))
	changes, _ := nodefirewall.Compare(before, after, nodefirewall.Network{}, testTime)
	var got []string
	for _, c := range changes {
		got = append(got, fmt.Sprint(c.Nodes, c.Ports, c.Allowed, c.After))
	}
	if want := []string{"nodes with edge=true [7000/TCP] false [edge]", "nodes with edge=true [7001/TCP] true [edge]"}; !slices.Equal(got, want) {
		t.Errorf("an edited object: got %q, want %q", got, want)
	}
	// A new object opens a port where another object applies, and closes the other ports elsewhere.
	if changes, _ = nodefirewall.Compare(others, after, nodefirewall.Network{}, testTime); len(changes) != 3 {
		t.Errorf("a new object: got %+v, want one change that opens a port, and one each for the node's and the pods' closed ports", changes)
	}
	if _, complete := nodefirewall.Compare(nil, others, nodefirewall.Network{}, testTime); complete {
		t.Error("40 new objects with independent labels: got a complete result, want the step limit")
	}
}

// BenchmarkCompareAtLimits compares two versions of an object that has the maximum numbers of rules, ports and CIDRs.
func BenchmarkCompareAtLimits(b *testing.B) {
	r := rand.New(rand.NewPCG(1, 1))
	var versions [2][]nodefirewall.NodeFirewall
	for v := range versions {
		o := nodefirewall.NodeFirewall{Name: "large", Selector: labels.Everything(), Rules: make([]nodefirewall.Rule, nodefirewall.MaxRules)}
		for i := range o.Rules {
			for range nodefirewall.MaxPortsPerRule {
				port := uint16(1 + r.IntN(65535))
				o.Rules[i].Ports = append(o.Rules[i].Ports, nodefirewall.PortRange{Protocol: identity.TCP, First: port, Last: port})
			}
			for range nodefirewall.MaxCIDRs / nodefirewall.MaxRules {
				o.Rules[i].From = append(o.Rules[i].From, netip.PrefixFrom(netip.AddrFrom4([4]byte{byte(r.Uint32()), byte(r.Uint32()), byte(r.Uint32())}), 24))
			}
		}
		versions[v] = []nodefirewall.NodeFirewall{o}
	}
	edited := slices.Clone(versions[0])
	edited[0].Rules = edited[0].Rules[1:]
	for name, after := range map[string][]nodefirewall.NodeFirewall{"deleted": nil, "edited": edited, "replaced": versions[1]} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				nodefirewall.Compare(versions[0], after, nodefirewall.Network{}, testTime)
			}
		})
	}
}
