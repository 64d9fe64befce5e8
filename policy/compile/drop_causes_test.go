package compile

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/ruleset"
)

// allFeaturesCompiler returns a Compiler whose ruleset contains every kind of chain and set. edit may adjust the input.
func allFeaturesCompiler(t *testing.T, edit func(*Input)) *Compiler {
	t.Helper()
	in := clusterWithNodeLabels()
	in.Network.Exceptions = allExceptions()
	in.Network.ReleasedCIDRs = []netip.Prefix{netip.MustParsePrefix("10.244.9.0/24"), netip.MustParsePrefix("fd00:9::/64")}
	in.Network.PodRanges = []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16"), netip.MustParsePrefix("fd00::/24")}
	in.Network.NextPodCIDRs = []netip.Prefix{netip.MustParsePrefix("10.245.0.0/19"), netip.MustParsePrefix("fd01::/59")}
	in.Network.Egress = gatewayRulesOf(gatewayFor("coffeeshop", "one", "0.0.0.0/0", "::/0"))
	everyone := mustSelector(t, "*")
	pods := policy.Peer{Namespaces: everyone, Pods: everyone}
	podCIDRs := []policy.Peer{{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("10.244.0.0/16")}}, {Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("fd00::/16")}}}
	var manyClasses []policy.Rule
	for i := range maxSequentialClasses + 1 {
		manyClasses = append(manyClasses, policy.Rule{Action: policy.Deny, Peers: []policy.Peer{nthCIDRPeer(i)}, Ports: nonAdjacentPorts(maxExpandedPorts + 1 + i)})
	}
	in.Policies = append(tieredPolicies(t), policy.Policy{
		Tier: policy.Admin, Name: "classes", Priority: 1, Namespaces: everyone, Subject: everyone, Egress: isolatingRules(manyClasses...),
	}, policy.Policy{
		Tier: policy.Admin, Name: "domains", Priority: 2, Namespaces: everyone, Subject: everyone,
		Egress: isolatingRules(policy.Rule{Peers: []policy.Peer{{Domains: []policy.Domain{"example.org"}}}, Ports: []policy.Port{tcpPorts(443, 443)}}),
	}, policy.Policy{
		Tier: policy.Baseline, Name: "scheduled", Namespaces: everyone, Subject: everyone, Window: policy.EnforcementWindow{Until: time.Unix(1_800_000_000, 0)},
		Ingress: isolatingRules(policy.Rule{Action: policy.Deny, Peers: []policy.Peer{pods}, AllPorts: true}),
	}, policy.Policy{
		Namespace: "tea", Name: "ports", Subject: everyone, Egress: isolatingRules(
			policy.Rule{Peers: []policy.Peer{pods}, Ports: []policy.Port{tcpPorts(8000, 9000)}},
			policy.Rule{Peers: podCIDRs, Ports: []policy.Port{{Protocol: identity.TCP, Name: "my-http"}}},
			policy.Rule{Peers: podCIDRs, Ports: nonAdjacentPorts(maxExpandedPorts + 1)},
		),
	})
	in.Policies = append(in.Policies, policy.Policy{Namespace: "tea", Name: "closed", Subject: mustSelector(t, "!app"), Ingress: isolatingRules()})
	in.Pods[2].PendingLabels = &identity.Labels{}
	edit(&in)
	c := CompilerOf(in)
	c.SetPodRateLimit(100)
	c.SetRateLimits([]RateLimit{
		{Address: netip.MustParseAddr("10.244.1.10"), Side: ClientSide, PerSecond: 5},
		{Address: netip.MustParseAddr("10.244.2.10"), Side: ServerSide, PerSecond: 5},
	})
	c.SetConfirmedMTUs([]ruleset.ConfirmedMTU{{Address: netip.MustParseAddr("172.18.0.3"), Size: 1500}, {Address: netip.MustParseAddr("fc00::3"), Size: 1400}})
	return c
}

// TestEveryDropRuleHasCounterAndCauseComment checks that every nftables drop or reject rule has the counter and the
// rule comment that the drop metrics need. In a policy chain, the rule comment must list the policies. In any other
// chain, it must be a value of the metric's "cause" label. The test also checks that every cause has a rule. It runs
// with and without the optional kernel features.
func TestEveryDropRuleHasCounterAndCauseComment(t *testing.T) {
	for _, fullKernel := range []bool{true, false} {
		policyNames := map[string]bool{"no verdict": true}
		c := allFeaturesCompiler(t, func(in *Input) {
			in.Network.CanReset, in.Network.LogDenials = fullKernel, fullKernel
			for _, p := range in.Policies {
				policyNames[p.Key().String()] = true
			}
		})
		causes, tiers := map[DropCause]bool{OtherCause: true}, map[string]bool{}
		for name, chain := range c.Ruleset().Chains {
			for _, r := range chain.Rules {
				counts := slices.Contains(r.Exprs, ruleset.Expr(ruleset.Counter{}))
				if counts != dropsOrRejects(r) && !CountsCleartext(name) {
					t.Errorf("%s: %s: want a counter on drop rules, and otherwise only for cleartext", name, r)
				}
				if !dropsOrRejects(r) {
					continue
				}
				if tier, direction, ok := ruleset.ParseChainName(name); ok {
					tiers[fmt.Sprint(tier, " ", direction)] = true
					if slices.ContainsFunc(strings.Split(r.Comment, ","), func(s string) bool { return !policyNames[s] }) {
						t.Errorf("%s: %s: want the names of policies as the comment", name, r)
					}
					continue
				}
				cause := DropCauseOf(name, lookedUpSets(r))
				if causes[cause] = true; cause == OtherCause || r.Comment != string(cause) {
					t.Errorf("%s: %s: the metrics count it as %q, want a known cause that equals the comment", name, r, cause)
				}
			}
		}
		if !fullKernel {
			causes[UnassignedIP] = true // without a rule, the unreachable route answers
		}
		if d := cmp.Diff(slices.Sorted(slices.Values(DropCauses())), slices.Sorted(maps.Keys(causes))); d != "" {
			t.Errorf("causes with drop rules (-want +got):\n%s", d)
		}
		want := []string{"Admin egress", "Admin ingress", "Baseline egress", "Baseline ingress", "NetworkPolicy egress", "NetworkPolicy ingress"}
		if d := cmp.Diff(want, slices.Sorted(maps.Keys(tiers))); d != "" {
			t.Errorf("tiers and directions with drop rules (-want +got):\n%s", d)
		}
	}
}

func TestTierAndDirectionAreParsedOnlyFromPolicyChainNames(t *testing.T) {
	if tier, direction, ok := ruleset.ParseChainName("input"); ok {
		t.Errorf("DeciderOf(input) = %s, %s; want no policy chain", tier, direction)
	}
	name := ruleset.ChainName(policy.Baseline, policy.Egress, "0") + base.UntrackedSuffix
	if tier, direction, ok := ruleset.ParseChainName(name); tier != policy.Baseline || direction != policy.Egress || !ok {
		t.Errorf("DeciderOf(%s) = %s, %s; want Baseline, egress", name, tier, direction)
	}
}

func dropsOrRejects(r ruleset.Rule) bool {
	return slices.Contains(r.Exprs, ruleset.Expr(ruleset.Verdict{Kind: ruleset.Drop})) || slices.Contains(r.Exprs, ruleset.Expr(ruleset.Reset{}))
}

func lookedUpSets(r ruleset.Rule) (sets []string) {
	for _, e := range r.Exprs {
		if l, ok := e.(ruleset.Lookup); ok {
			sets = append(sets, l.Set)
		}
	}
	return sets
}
