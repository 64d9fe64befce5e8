package compile

import (
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// nthCIDRPeer returns a peer for the nth of a series of /24 networks, no two of which are adjacent.
func nthCIDRPeer(n int) policy.Peer {
	return policy.Peer{Block: &policy.IPBlock{CIDR: netip.PrefixFrom(netip.AddrFrom4([4]byte{192, byte(n >> 7), byte(n << 1), 0}), 24)}}
}

func cidrPeers(n int) []policy.Peer {
	out := make([]policy.Peer, n)
	for i := range out {
		out[i] = nthCIDRPeer(i)
	}
	return out
}

// nonAdjacentPorts returns n TCP ports that cannot be merged into ranges.
func nonAdjacentPorts(n int) []policy.Port {
	out := make([]policy.Port, n)
	for i := range out {
		out[i] = tcpPorts(uint16(2*i+1), uint16(2*i+1))
	}
	return out
}

// distinctRemotePods returns n remote pods, each with a different identity.
func distinctRemotePods(n int) []identity.Pod {
	pods := make([]identity.Pod, n)
	for i := range pods {
		name := fmt.Sprintf("stranger%d", i)
		pods[i] = identity.Pod{
			Namespace: "coffee", Name: name, UID: name, Labels: map[string]string{"stranger": fmt.Sprint(i)},
			Addresses: []netip.Addr{netip.AddrFrom4([4]byte{10, 244, 3, byte(i)})},
		}
	}
	return pods
}

// clusterWithEgressRules returns coffeeCluster with additional pods, and one policy with the given egress rules. The
// caller sets the policy's subject.
func clusterWithEgressRules(pods []identity.Pod, rules ...policy.Rule) Input {
	in := coffeeCluster()
	in.Pods = append(in.Pods, pods...)
	in.Policies = []policy.Policy{{Namespace: "coffee", Name: "p", Egress: isolatingRules(rules...)}}
	return in
}

func countElements(r ruleset.Ruleset) int {
	n := 0
	for _, s := range r.Sets {
		n += len(s.Elements)
	}
	return n
}

// TestElementCountIsLinearInPeersAndPorts checks that a policy's number of elements grows with the sum of its peers and
// ports, not their product, and that the number of rules per chain stays bounded.
func TestElementCountIsLinearInPeersAndPorts(t *testing.T) {
	const many = 200
	all := policy.Peer{OwnNamespace: true, Pods: mustSelector(t, "*")}
	var holes []netip.Prefix
	for i := range many {
		holes = append(holes, netip.PrefixFrom(nthCIDRPeer(i).Block.CIDR.Addr(), 25))
	}
	var eachPort, eachNetwork, eachPair, eachClass []policy.Rule
	for i := range many {
		eachPort = append(eachPort, policy.Rule{Peers: []policy.Peer{all, nthCIDRPeer(0)}, Ports: nonAdjacentPorts(many)[i : i+1]})
		eachNetwork = append(eachNetwork, policy.Rule{Peers: cidrPeers(many)[i : i+1], Ports: nonAdjacentPorts(many)})
		eachPair = append(eachPair, policy.Rule{Peers: cidrPeers(many)[i : i+1], Ports: nonAdjacentPorts(many)[i : i+1]})
		stranger := policy.Peer{OwnNamespace: true, Pods: mustSelector(t, fmt.Sprintf("stranger=%d", i))}
		eachClass = append(eachClass, policy.Rule{Peers: []policy.Peer{nthCIDRPeer(i), stranger}, Ports: nonAdjacentPorts(5 * many)[5*i : 5*i+5]})
	}
	for name, in := range map[string]Input{
		"a port class per rule":       clusterWithEgressRules(distinctRemotePods(many), eachClass...),
		"networks and ports":          clusterWithEgressRules(nil, policy.Rule{Peers: cidrPeers(many), Ports: nonAdjacentPorts(many)}),
		"identities and ports":        clusterWithEgressRules(distinctRemotePods(many), policy.Rule{Peers: []policy.Peer{all}, Ports: nonAdjacentPorts(many)}),
		"identities and ranges":       clusterWithEgressRules(distinctRemotePods(many), policy.Rule{Peers: []policy.Peer{all}, Ports: []policy.Port{tcpPorts(1, 9), tcpPorts(20, 29), tcpPorts(40, 49)}}),
		"CIDR exceptions and ports":   clusterWithEgressRules(nil, policy.Rule{Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("192.0.0.0/8"), Except: holes}}}, Ports: nonAdjacentPorts(many)}),
		"a rule for each port":        clusterWithEgressRules(distinctRemotePods(many), eachPort...),
		"a rule for each network":     clusterWithEgressRules(nil, eachNetwork...),
		"a rule per network and port": clusterWithEgressRules(nil, eachPair...),
		"networks with few ports":     clusterWithEgressRules(nil, policy.Rule{Peers: cidrPeers(many), Ports: nonAdjacentPorts(maxExpandedPorts)}),
	} {
		in.Policies[0].Subject = mustSelector(t, "*")
		empty := in
		empty.Policies = nil
		r := Compile(in)
		if got, limit := countElements(r)-countElements(Compile(empty)), maxExpandedPorts*4*many; got > limit {
			t.Errorf("%s: got %d elements, want at most %d", name, got, limit)
		}
		for chain, c := range r.Chains {
			if len(c.Rules) > 25 {
				t.Errorf("%s: chain %s has %d rules, want at most 25", name, chain, len(c.Rules))
			}
		}
	}
}

// TestRangeSubtractionDoesNotAllocatePerException checks that subtracting many exceptions from a CIDR builds a single
// slice.
func TestRangeSubtractionDoesNotAllocatePerException(t *testing.T) {
	cost := func(n int) float64 {
		holes := make([]addrRange, n)
		for i := range holes {
			holes[i] = prefixRange(nthCIDRPeer(i).Block.CIDR)
		}
		whole := prefixRange(netip.MustParsePrefix("192.0.0.0/8"))
		return testing.AllocsPerRun(1, func() { subtractRanges(whole, holes) })
	}
	if few, many := cost(100), cost(1600); many > 4*few+100 {
		t.Errorf("got %.0f allocations for 100 holes and %.0f for 1600, want sublinear growth", few, many)
	}
}

// TestIntervalSetsAreReplacedNotEdited checks that a policy change replaces an interval set instead of deleting
// elements from it, which is slow in the kernel.
func TestIntervalSetsAreReplacedNotEdited(t *testing.T) {
	rule := func(n, ports int) policy.Rule {
		return policy.Rule{Peers: cidrPeers(n), Ports: nonAdjacentPorts(ports)}
	}
	for name, change := range map[string][2]policy.Rule{
		"fewer networks":                {rule(1000, 10), rule(500, 10)},
		"fewer networks with one port":  {rule(600, 1), rule(300, 1)},
		"fewer ports":                   {rule(100, 100), rule(100, 50)},
		"fewer networks with all ports": {{Peers: cidrPeers(100), AllPorts: true}, {Peers: cidrPeers(50), AllPorts: true}},
	} {
		for _, tier := range []policy.Tier{policy.NetworkPolicy, policy.Admin} {
			in := clusterWithEgressRules(nil, change[0])
			p := &in.Policies[0]
			p.Tier = tier
			p.Subject = mustSelector(t, "*")
			p.Namespaces = mustSelector(t, "*")
			if tier == policy.Admin {
				p.Namespace = ""
			}
			c := CompilerOf(in)
			c.Commit()
			p.Egress = isolatingRules(change[1])
			c.PutPolicy(*p)
			specs := c.Ruleset().Sets
			tx := c.Commit()
			for _, e := range tx.DeleteElements {
				if specs[e.Set] == nil || specs[e.Set].Interval {
					t.Fatalf("%s, %s: an element is deleted from the interval set %s", name, tier, e.Set)
				}
			}
			if len(tx.DeleteSets) == 0 {
				t.Errorf("%s, %s: no set is deleted", name, tier)
			}
		}
	}
}

// TestPoliciesWithEqualCIDRsShareOneList checks that policies with the same CIDRs use one nftables set, and that the
// set is deleted with the last policy that uses it.
func TestPoliciesWithEqualCIDRsShareOneList(t *testing.T) {
	in := coffeeCluster()
	for i, name := range []string{"coffee", "tea"} {
		in.Policies = append(in.Policies, policy.Policy{Namespace: name, Name: "p", Subject: mustSelector(t, "*"), Egress: isolatingRules(
			policy.Rule{Peers: slices.Concat(cidrPeers(300), []policy.Peer{nthCIDRPeer(0)}), Ports: nonAdjacentPorts(10 + i)},
		)})
	}
	c := CompilerOf(in)
	lists := func() map[string]int {
		out := map[string]int{}
		for name := range c.Ruleset().Sets {
			if kind, _, ok := strings.Cut(name, "_"); ok && (ruleset.ElementChange{Set: name}).InImmutableList() {
				out[kind]++
			}
		}
		return out
	}
	if got := lists(); got["net4"] != 1 || got["ports"] != 2 {
		t.Errorf("got the lists %v for two policies, want one net4 and two ports", got)
	}
	c.DeletePolicy(in.Policies[0].Key())
	if got := lists(); got["net4"] != 1 || got["ports"] != 1 {
		t.Errorf("got the lists %v for one policy, want one net4 and one ports", got)
	}
	c.DeletePolicy(in.Policies[1].Key())
	if got := lists(); len(got) > 0 || len(c.lists.byName) > 0 {
		t.Errorf("got the lists %v without policies, want none", got)
	}
}

// TestHashCollisionsDoNotChangeRules checks that chains, lists and sets whose name hashes collide stay separate.
func TestHashCollisionsDoNotChangeRules(t *testing.T) {
	many := bigCluster(t) // a cluster with many chains and lists, whose names will collide
	many.Pods, many.Policies = many.Pods[:2000], many.Policies[:200]
	for i := range many.Policies {
		many.Policies[i].Egress = isolatingRules(policy.Rule{Peers: cidrPeers(i%7 + 1), Ports: nonAdjacentPorts(i%5 + 4)})
	}
	checkSameRulesWithHash(t, many, func(s string) string { return hash128(s)[:2] })
	// a cluster with few chains but many sets, whose names will collide
	one := clusterWithEgressRules(distinctRemotePods(60))
	for i := range 60 {
		own := policy.Peer{OwnNamespace: true, Pods: mustSelector(t, fmt.Sprintf("stranger!=%d", i))}
		far := policy.Peer{Namespaces: mustSelector(t, "*"), Pods: own.Pods}
		one.Policies = append(one.Policies, policy.Policy{
			Namespace: "coffee", Name: fmt.Sprint(i), Subject: mustSelector(t, "*"), Ingress: isolatingRules(policy.Rule{Peers: []policy.Peer{own}, Ports: nonAdjacentPorts(5 + i)}),
		}, policy.Policy{
			Tier: policy.Admin, Name: fmt.Sprint(i), Namespaces: mustSelector(t, "*"), Subject: mustSelector(t, "*"), Priority: int32(i),
			Ingress: isolatingRules(policy.Rule{Action: policy.Action(i % 2), Peers: []policy.Peer{far}, AllPorts: true}),
		})
	}
	checkSameRulesWithHash(t, one, func(s string) string { return hash128(s)[:1] + fmt.Sprint(hash128(s)[1]%5) })
}

// checkSameRulesWithHash checks that compiling with the given hash function yields the same rules as with the default
// one, apart from object names.
func checkSameRulesWithHash(t *testing.T, in Input, hash func(string) string) {
	t.Helper()
	want := expandedRulesBySubject(Compile(in))
	c := newCompilerWithHash(hash)
	c.SetNetwork(in.Network)
	c.ReplaceNamespaces(in.Namespaces)
	c.ReplacePods(in.Pods)
	c.ReplacePolicies(in.Policies)
	c.ReplaceAttachments(in.Attachments)
	got := expandedRulesBySubject(c.Ruleset())
	for key, rules := range want {
		if got[key] != rules {
			t.Fatalf("%s: got the rules\n%s\nwant\n%s", key, got[key], rules)
		}
	}
}

var (
	setReferencePattern = regexp.MustCompile(`@\S+`)
	// matches generated chain names, which contain an underscore
	chainReferencePattern = regexp.MustCompile(`(goto|jump) \S+_\S+`)
)

// expandedRulesBySubject returns the fully expanded rules (see expandChain) that apply to each pod IP, keyed by verdict
// map name and IP.
func expandedRulesBySubject(r ruleset.Ruleset) map[string]string {
	out := map[string]string{}
	for name, s := range r.Sets {
		for k, v := range s.Elements {
			if s.Data == ruleset.TypeVerdict && !(ruleset.ElementChange{Set: name}).InImmutableList() {
				out[name+" "+s.KeyText(k)] = expandChain(r, v.Verdict.Chain)
			}
		}
	}
	return out
}

// expandChain returns a chain's rules as text, with set names replaced by their elements and jump targets by their
// rules.
func expandChain(r ruleset.Ruleset, chain string) string {
	var b strings.Builder
	for _, rule := range r.Chains[chain].Rules {
		text := chainReferencePattern.ReplaceAllStringFunc(rule.String(), func(to string) string {
			return "{" + expandChain(r, strings.Fields(to)[1]) + "}"
		})
		b.WriteString(setReferencePattern.ReplaceAllStringFunc(text, func(set string) string {
			s := r.Sets[set[1:]]
			var keys []string
			for _, k := range slices.SortedFunc(maps.Keys(s.Elements), ruleset.Key.Compare) {
				keys = append(keys, s.KeyText(k))
				if target := s.Elements[k].Verdict.Chain; target != "" {
					keys = append(keys, ": {"+expandChain(r, target)+"}")
				}
			}
			return strings.Join(keys, " ")
		}))
		b.WriteByte('\n')
	}
	return b.String()
}
