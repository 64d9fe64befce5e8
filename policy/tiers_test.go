package policy_test

import (
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// clusterPolicyForBarPod returns a ClusterNetworkPolicy that selects the pod coffee/bar in direction d.
func clusterPolicyForBarPod(t *testing.T, tier policy.Tier, name string, d policy.Direction, rules ...policy.Rule) policy.Policy {
	p := policyForBarPod(t, d, rules...)
	p.Tier = tier
	p.Namespace = ""
	p.Name = name
	p.Namespaces = labels.Everything()
	return p
}

func withPriority(p policy.Policy, priority int32) policy.Policy {
	p.Priority = priority
	return p
}

// TestDecideEvaluatesTiersInOrder checks tier, priority and rule order for flows of the pod bar (10.244.2.5, on node
// two).
func TestDecideEvaluatesTiersInOrder(t *testing.T) {
	const admin, baseline, in, out = policy.Admin, policy.Baseline, policy.Ingress, policy.Egress
	everyone := policy.Peer{Namespaces: labels.Everything(), Pods: labels.Everything()}
	shop := policy.Peer{Namespaces: labels.Everything(), Pods: mustParseSelector(t, "app=shop")}
	network := policy.Peer{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("0.0.0.0/0")}}
	workers := policy.Peer{Nodes: mustParseSelector(t, "role=worker")}
	act := func(a policy.Action, peers ...policy.Peer) policy.Rule {
		return policy.Rule{Action: a, Peers: peers, AllPorts: true}
	}
	accept, deny, pass := act(policy.Accept, everyone), act(policy.Deny, everyone), act(policy.Pass, everyone)
	const fromShop, self, own, ownMesh, other, statusOnlyIP = "10.244.1.5", "10.244.2.5", "172.18.0.2", "10.244.2.1", "172.18.0.1", "203.0.113.9"
	tests := []struct {
		name      string
		policies  []policy.Policy
		direction policy.Direction
		peerIP    string // the peer's IP
		want      bool
		tier      string
		reason    string
	}{
		{"Admin denies", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", in, deny), policyForBarPod(t, in, accept)}, in, fromShop, false, "Admin", "Admin ingress rule 0 of a denies it"},
		{"Admin accepts", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", in, accept), policyForBarPod(t, in)}, in, fromShop, true, "Admin", "Admin ingress rule 0 of a accepts it"},
		{"Admin policy without rules", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", in), policyForBarPod(t, in)}, in, fromShop, false, "NetworkPolicy", "coffee/bar is isolated for ingress by coffee/bar and no rule allows it"},
		{"Admin does not match", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", in, act(policy.Deny, shop))}, in, "203.0.113.7", true, "", "no policy isolates coffee/bar for ingress"},
		{"first rule first", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", in, act(policy.Accept, shop), deny)}, in, fromShop, true, "Admin", "Admin ingress rule 0 of a accepts it"},
		{"zero rule", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", in, policy.Rule{}, deny)}, in, fromShop, false, "Admin", "Admin ingress rule 1 of a denies it"},
		{"lower priority value first", []policy.Policy{withPriority(clusterPolicyForBarPod(t, admin, "a", in, deny), 2), withPriority(clusterPolicyForBarPod(t, admin, "b", in, accept), 1)}, in, fromShop, true, "Admin", "Admin ingress rule 0 of b accepts it"},
		{"ties by name", []policy.Policy{clusterPolicyForBarPod(t, admin, "b", in, deny), clusterPolicyForBarPod(t, admin, "a", in, accept)}, in, fromShop, true, "Admin", "Admin ingress rule 0 of a accepts it"},
		{"priorities do not overflow", []policy.Policy{withPriority(clusterPolicyForBarPod(t, admin, "a", in, deny), 1<<31-1), withPriority(clusterPolicyForBarPod(t, admin, "b", in, accept), -1<<31)}, in, fromShop, true, "Admin", "Admin ingress rule 0 of b accepts it"},
		{"pass skips the tier", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", in, pass, deny), withPriority(clusterPolicyForBarPod(t, admin, "b", in, deny), 1), policyForBarPod(t, in, accept)}, in, fromShop, true, "NetworkPolicy", "Admin ingress rule 0 of a passes it on, ingress rule 0 of coffee/bar"},
		{"Pass with no later policy", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", in, pass)}, in, fromShop, true, "", "Admin ingress rule 0 of a passes it on, and no policy after it decides"},
		{"pass twice", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", in, pass), clusterPolicyForBarPod(t, baseline, "b", in, pass, deny)}, in, fromShop, true, "", "Admin ingress rule 0 of a passes it on, Baseline ingress rule 0 of b passes it on, and no policy after it decides"},
		{"Baseline denies", []policy.Policy{clusterPolicyForBarPod(t, baseline, "b", in, deny)}, in, fromShop, false, "Baseline", "Baseline ingress rule 0 of b denies it"},
		{"NetworkPolicy overrides Baseline", []policy.Policy{clusterPolicyForBarPod(t, baseline, "b", in, deny), policyForBarPod(t, in, accept)}, in, fromShop, true, "NetworkPolicy", "ingress rule 0 of coffee/bar"},
		{"NetworkPolicy is final", []policy.Policy{clusterPolicyForBarPod(t, baseline, "b", in, accept), policyForBarPod(t, in)}, in, fromShop, false, "NetworkPolicy", "coffee/bar is isolated for ingress by coffee/bar and no rule allows it"},
		{"Baseline applies if NetworkPolicy covers only the other direction", []policy.Policy{clusterPolicyForBarPod(t, baseline, "b", in, deny), policyForBarPod(t, out)}, in, fromShop, false, "Baseline", "Baseline ingress rule 0 of b denies it"},
		{"hairpin under a NetworkPolicy", []policy.Policy{clusterPolicyForBarPod(t, baseline, "b", in, deny), policyForBarPod(t, in)}, in, self, true, "NetworkPolicy", "a pod may always reach itself"},
		{"hairpin under an Admin ingress Deny", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", in, deny), policyForBarPod(t, in)}, in, self, false, "Admin", "Admin ingress rule 0 of a denies it"},
		{"hairpin under an Admin egress Deny", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", out, deny), policyForBarPod(t, out)}, out, self, false, "Admin", "Admin egress rule 0 of a denies it"},
		{"hairpin under a Baseline Deny", []policy.Policy{clusterPolicyForBarPod(t, baseline, "b", in, deny)}, in, self, false, "Baseline", "Baseline ingress rule 0 of b denies it"},
		{"from its own node", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", in, act(policy.Deny, network))}, in, own, true, "", "a pod's own node may always reach it"},
		{"to its own node", []policy.Policy{policyForBarPod(t, out)}, out, own, false, "NetworkPolicy", "coffee/bar is isolated for egress by coffee/bar and no rule allows it"},
		{"to its own node, Admin", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", out, act(policy.Deny, workers)), policyForBarPod(t, out)}, out, own, false, "Admin", "Admin egress rule 0 of a denies it"},
		{"to its own node's mesh address", []policy.Policy{clusterPolicyForBarPod(t, baseline, "a", out, act(policy.Deny, workers))}, out, ownMesh, false, "Baseline", "Baseline egress rule 0 of a denies it"},
		{"to another node", []policy.Policy{clusterPolicyForBarPod(t, baseline, "a", out, act(policy.Deny, workers))}, out, other, true, "", "no policy isolates coffee/bar for egress"},
		{"to a network", []policy.Policy{clusterPolicyForBarPod(t, baseline, "a", out, act(policy.Deny, network))}, out, other, false, "Baseline", "Baseline egress rule 0 of a denies it"},
		{"Accept ignores an IP listed only in Node status", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", out, act(policy.Accept, workers), act(policy.Deny, network))}, out, statusOnlyIP, false, "Admin", "Admin egress rule 1 of a denies it"},
		{"Pass ignores an IP listed only in Node status", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", out, act(policy.Pass, workers), act(policy.Deny, network))}, out, statusOnlyIP, false, "Admin", "Admin egress rule 1 of a denies it"},
		{"Deny matches an IP listed only in Node status", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", out, act(policy.Deny, workers))}, out, statusOnlyIP, false, "Admin", "Admin egress rule 0 of a denies it"},
		{"ingress from an IP listed only in Node status", []policy.Policy{policyForBarPod(t, in)}, in, statusOnlyIP, false, "NetworkPolicy", "coffee/bar is isolated for ingress by coffee/bar and no rule allows it"},
		{"a named rule", []policy.Policy{clusterPolicyForBarPod(t, admin, "a", in, policy.Rule{Name: "keep out", Action: policy.Deny, AllPeers: true, AllPorts: true})}, in, fromShop, false, "Admin", "Admin ingress rule 0 of a (keep out) denies it"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c := testCluster()
			c.Nodes[1].Labels, c.Nodes[1].UnverifiedIPs = map[string]string{"role": "worker"}, []netip.Addr{addr(statusOnlyIP)}
			c.Policies = tt.policies
			f := policy.Flow{Source: addr(tt.peerIP), Destination: addr("10.244.2.5"), Protocol: identity.TCP, Port: 80}
			if tt.direction == out {
				f.Source, f.Destination = f.Destination, f.Source
			}
			if f.Hairpin = f.Source == f.Destination; f.Hairpin {
				checkSelfTrafficAllowed(t, c, f)
			}
			v := policy.Decide(c, f)
			got := v.Ingress
			if tt.direction == out {
				got = v.Egress
			}
			if v.Allowed != tt.want || got.Allowed != tt.want || got.Tier != tt.tier {
				t.Errorf("allowed is %t (%s alone %t) by tier %q, want %t by %q", v.Allowed, tt.direction, got.Allowed, got.Tier, tt.want, tt.tier)
			}
			if diff := cmp.Diff(tt.reason, got.Reason); diff != "" {
				t.Errorf("reason (-want +got)\n%s", diff)
			}
		})
	}
}

// checkSelfTrafficAllowed checks that no policy applies to f if the pod sends it directly to its own IP, without a
// Service.
func checkSelfTrafficAllowed(t *testing.T, c policy.Cluster, f policy.Flow) {
	t.Helper()
	f.Hairpin = false
	if v := policy.Decide(c, f); !v.Allowed || v.Ingress.Tier+v.Egress.Tier != "" {
		t.Errorf("pod to its own IP: got %+v, want allowed with no deciding tier", v)
	}
}

func TestDecideSelectsSubjectsByNamespaceLabels(t *testing.T) {
	c := testCluster()
	p := clusterPolicyForBarPod(t, policy.Admin, "a", policy.Ingress, policy.Rule{Action: policy.Deny, AllPeers: true, AllPorts: true})
	p.Namespaces, p.Subject = mustParseSelector(t, "!team"), labels.Everything()
	c.Policies = []policy.Policy{p}
	for to, want := range map[string]bool{"10.244.2.5": true, "10.244.2.6": false} {
		v := policy.Decide(c, policy.Flow{Source: addr("10.244.1.5"), Destination: addr(to), Protocol: identity.TCP, Port: 80})
		if v.Allowed != want {
			t.Errorf("to %s: allowed is %t, want %t", to, v.Allowed, want)
		}
	}
}

// TestDecideFailsClosedForUnknownPodIP checks that an IP in a pod CIDR that belongs to no known pod matches every Deny
// rule with a pod selector, but no Accept or Pass rule with a pod selector.
func TestDecideFailsClosedForUnknownPodIP(t *testing.T) {
	const admin, baseline, in, out = policy.Admin, policy.Baseline, policy.Ingress, policy.Egress
	nobody := policy.Peer{Namespaces: mustParseSelector(t, "team=nobody"), Pods: labels.Everything()}
	network := policy.Peer{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("10.244.1.0/24")}}
	rule := func(a policy.Action, p policy.Peer, ports ...policy.Port) policy.Rule {
		return policy.Rule{Action: a, Peers: []policy.Peer{p}, AllPorts: len(ports) == 0, Ports: ports}
	}
	port := func(n uint16) policy.Port { return policy.Port{Protocol: identity.TCP, First: n, Last: n} }
	web := policy.Port{Protocol: identity.TCP, Name: "web"}
	tests := []struct {
		name      string
		policy    policy.Policy
		direction policy.Direction
		peerIP    string
		want      bool
	}{
		{"denied as a source", clusterPolicyForBarPod(t, admin, "a", in, rule(policy.Deny, nobody)), in, "10.244.1.77", false},
		{"denied as a destination", clusterPolicyForBarPod(t, baseline, "a", out, rule(policy.Deny, nobody)), out, "10.244.1.77", false},
		{"earlier Accept by selector does not match", clusterPolicyForBarPod(t, admin, "a", in, rule(policy.Accept, nobody), rule(policy.Deny, nobody)), in, "10.244.1.77", false},
		{"earlier Pass by selector does not match", clusterPolicyForBarPod(t, admin, "a", in, rule(policy.Pass, nobody), rule(policy.Deny, nobody)), in, "10.244.1.77", false},
		{"accepted by its address", clusterPolicyForBarPod(t, admin, "a", in, rule(policy.Accept, network), rule(policy.Deny, nobody)), in, "10.244.1.77", true},
		{"Deny for the flow's port", clusterPolicyForBarPod(t, admin, "a", in, rule(policy.Deny, nobody, port(80))), in, "10.244.1.77", false},
		{"Deny for another port", clusterPolicyForBarPod(t, admin, "a", in, rule(policy.Deny, nobody, port(81))), in, "10.244.1.77", true},
		{"egress Deny for a named port that the unknown pod may have", clusterPolicyForBarPod(t, admin, "a", out, rule(policy.Deny, nobody, web)), out, "10.244.1.77", false},
		{"ingress Deny resolves the named port on the subject", clusterPolicyForBarPod(t, admin, "a", in, rule(policy.Deny, nobody, web)), in, "10.244.1.77", true},
		{"a known pod", clusterPolicyForBarPod(t, admin, "a", in, rule(policy.Deny, nobody)), in, "10.244.1.5", true},
		{"a node in the mesh", clusterPolicyForBarPod(t, admin, "a", in, rule(policy.Deny, nobody)), in, "10.244.1.1", true},
		{"outside of the cluster", clusterPolicyForBarPod(t, admin, "a", in, rule(policy.Deny, nobody)), in, "203.0.113.7", true},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c := testCluster()
			c.Policies = []policy.Policy{tt.policy}
			f := policy.Flow{Source: addr(tt.peerIP), Destination: addr("10.244.2.5"), Protocol: identity.TCP, Port: 80}
			if tt.direction == out {
				f.Source, f.Destination = f.Destination, f.Source
			}
			if v := policy.Decide(c, f); v.Allowed != tt.want {
				t.Errorf("allowed: %t, want %t (egress: %s; ingress: %s)", v.Allowed, tt.want, v.Egress.Reason, v.Ingress.Reason)
			}
		})
	}
}
