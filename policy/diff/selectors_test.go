package diff

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// randomEdit returns a copy of the policies with one small random edit, which often has no effect.
func randomEdit(r *rand.Rand, before []policy.Policy) []policy.Policy {
	after := slices.Clone(before)
	i := r.IntN(len(after))
	p := &after[i]
	direction := &p.Ingress
	if p.Ingress == nil || p.Egress != nil && r.IntN(2) == 0 {
		direction = &p.Egress
	}
	rules := slices.Clone(**direction)
	*direction = &rules
	switch n, edit := r.IntN(max(1, len(rules))), r.IntN(8); {
	case edit == 0:
		p.Subject = before[r.IntN(len(before))].Subject
	case edit == 1 && p.Tier != policy.NetworkPolicy:
		p.Tier = policy.Admin + policy.Baseline - p.Tier
	case edit == 2 || len(rules) == 0:
		return slices.Delete(after, i, i+1)
	case edit == 3:
		slices.Reverse(rules)
	case edit == 4 && len(rules[n].Peers) > 0:
		rules[n].Peers = rules[n].Peers[1:]
	case edit == 5 && len(rules[n].Ports) > 0:
		rules[n].Ports = rules[n].Ports[1:]
	case edit == 6 && p.Tier != policy.NetworkPolicy && !rules[n].HasDomainPeer():
		rules[n].Action = (rules[n].Action + 1) % 3
	default:
		rules = slices.Delete(rules, n, n+1)
	}
	return after
}

// TestSelectorLinesCoverEveryChangedDecision compares two sets of policies without any pods. It then generates pods and
// evaluates their connections with policy.Decide. Every decision that changes must be covered by a selector line with
// the same rules and port, so an empty diff implies that no decision changes.
func TestSelectorLinesCoverEveryChangedDecision(t *testing.T) {
	firstSeed, seeds := testscale.Seed(t, 0), testscale.Count(t, 250)
	var unchanged, changes int
	for seed := firstSeed; seed < firstSeed+uint64(seeds); seed++ {
		r := random.New(seed)
		first := random.Cluster(r)
		before := first.Policies
		if len(before) == 0 {
			continue
		}
		after := randomEdit(r, before)
		result := Compare(policy.Cluster{Policies: before, APIServer: first.APIServer}, policy.Cluster{Policies: after, APIServer: first.APIServer}, ByCause)
		if result.TooComplex {
			t.Fatalf("seed %d: too complex", seed)
		}
		if len(result.Selectors) == 0 {
			unchanged++
		}
		for range 15 {
			old := random.Cluster(r)
			old.APIServer = first.APIServer
			later := old
			old.Policies, later.Policies = before, after
			for range 30 {
				f := random.Flow(r, old)
				a, b := policy.Decide(old, f), policy.Decide(later, f)
				for _, d := range [][2]policy.Decision{{a.Ingress, b.Ingress}, {a.Egress, b.Egress}} {
					if d[0].Allowed == d[1].Allowed || !endpointsKnown(old, f) {
						continue
					}
					changes++
					if !slices.ContainsFunc(result.Selectors, func(l SelectorLine) bool { return lineExplainsChange(l, d, f) }) {
						t.Fatalf("seed %d: no line for %+v: %+v\n%s\nafter:\n%s", seed, f, d, random.Describe(old), random.Describe(later))
					}
				}
			}
		}
	}
	t.Logf("%d edits without effect; %d changed decisions", unchanged, changes)
	if unchanged < seeds/10 || changes < seeds/2 {
		t.Error("too few cases")
	}
}

func lineExplainsChange(l SelectorLine, d [2]policy.Decision, f policy.Flow) bool {
	same := func(c Cause, d policy.Decision) bool {
		return c.Allowed == d.Allowed && c.Policy == d.Policy && c.Rule == d.Rule
	}
	return l.Direction == d[0].Direction && same(l.Old, d[0]) && same(l.New, d[1]) && Line{Ports: l.Ports}.hasPort(f.Protocol, f.Port)
}

// endpointsKnown reports whether each IP of f that is in a pod CIDR belongs to a pod or a node.
func endpointsKnown(c policy.Cluster, f policy.Flow) bool {
	owners := newSnapshot(policy.Cluster{Pods: c.Pods}, nil).podByAddr
	for _, n := range c.Nodes {
		for _, cidr := range n.PodCIDRs {
			if cidr.Contains(f.Source) && owners[f.Source] == nil && !slices.Contains(n.MeshIPs, f.Source) ||
				cidr.Contains(f.Destination) && owners[f.Destination] == nil && !slices.Contains(n.MeshIPs, f.Destination) {
				return false
			}
		}
	}
	return true
}

// TestCompareIgnoresEquivalentRewrite checks that renaming policies and splitting their rules by peer is not reported
// as a change.
func TestCompareIgnoresEquivalentRewrite(t *testing.T) {
	split := func(rules *policy.Rules) *policy.Rules {
		if rules == nil {
			return nil
		}
		var out policy.Rules
		for _, rule := range *rules {
			first, second := rule, rule
			first.Peers, second.Peers = rule.Peers[len(rule.Peers)/2:], rule.Peers[:len(rule.Peers)/2]
			out = append(out, first, second)
		}
		return &out
	}
	for seed := range testscale.Seeds(t, 40) {
		before, after := policy.Cluster{Policies: random.Cluster(random.New(seed)).Policies}, policy.Cluster{}
		for _, p := range before.Policies {
			p.Name = "new-" + p.Name
			p.Ingress = split(p.Ingress)
			p.Egress = split(p.Egress)
			after.Policies = append(after.Policies, p)
		}
		if r := Compare(before, after, ByCause); len(r.Selectors) > 0 || r.TooComplex {
			t.Fatalf("seed %d: got changes %+v (too complex: %t), want none", seed, r.Selectors, r.TooComplex)
		}
	}
}

// TestCompareReportsTooComplexAtStepLimit uses policies that distinguish 2^40 label combinations. Compare must report
// that it hit the step limit, and not that nothing changed.
func TestCompareReportsTooComplexAtStepLimit(t *testing.T) {
	var c policy.Cluster
	for i := range 40 {
		member := labels.SelectorFromSet(labels.Set{fmt.Sprint("group", i): "member"})
		c.Policies = append(c.Policies, policy.Policy{
			Namespace: "a", Name: fmt.Sprint(i), Subject: member, Ingress: &policy.Rules{{AllPorts: true, Peers: []policy.Peer{{OwnNamespace: true, Pods: member}}}},
		})
	}
	if !Compare(policy.Cluster{}, c, ByCause).TooComplex {
		t.Error("the limit was not reported")
	}
	if Compare(c, c, ByCause).TooComplex {
		t.Error("got TooComplex for identical policies, want false")
	}
}
