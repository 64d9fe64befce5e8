package compile

import (
	"maps"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
)

// TestLabelChangeIsFlaggedOnlyIfItCanWidenAccess gives an isolated pod a label that makes one more policy select it.
// PodSyncScope must flag the change, which delays it, unless the added policy can only restrict traffic. That way,
// quarantining a pod by label is never delayed.
func TestLabelChangeIsFlaggedOnlyIfItCanWidenAccess(t *testing.T) {
	everyone := policy.Peer{Namespaces: labels.Everything(), Pods: labels.Everything()}
	act := func(a policy.Action) *policy.Rules {
		return isolatingRules(policy.Rule{Action: a, Peers: []policy.Peer{everyone}, AllPorts: true})
	}
	adminPolicy := func(rules *policy.Rules) policy.Policy {
		return policy.Policy{Name: "more", Namespaces: labels.Everything(), Subject: mustSelector(t, "more"), Tier: policy.Admin, Ingress: rules}
	}
	for name, c := range map[string]struct {
		existing, added policy.Policy
		want            bool
	}{
		"adds NetworkPolicy in the same direction":   {policy.Policy{Ingress: isolatingRules()}, policy.Policy{Namespace: "coffee", Name: "more", Subject: mustSelector(t, "more"), Ingress: act(policy.Accept)}, true},
		"adds NetworkPolicy in the other direction":  {policy.Policy{Ingress: isolatingRules()}, policy.Policy{Namespace: "coffee", Name: "more", Subject: mustSelector(t, "more"), Egress: act(policy.Accept)}, false},
		"adds NetworkPolicy that overrides Baseline": {policy.Policy{Tier: policy.Baseline, Namespaces: labels.Everything(), Ingress: act(policy.Deny)}, policy.Policy{Namespace: "coffee", Name: "more", Subject: mustSelector(t, "more"), Ingress: isolatingRules()}, true},
		"adds Admin policy with Deny":                {policy.Policy{Ingress: isolatingRules()}, adminPolicy(act(policy.Deny)), false},
		"adds Admin policy with Accept":              {policy.Policy{Ingress: isolatingRules()}, adminPolicy(act(policy.Accept)), true},
		"adds Admin policy with Pass":                {policy.Policy{Tier: policy.Baseline, Namespaces: labels.Everything(), Ingress: act(policy.Deny)}, adminPolicy(act(policy.Pass)), true},
	} {
		t.Run(name, func(t *testing.T) {
			in := coffeeCluster()
			c.existing.Name, c.existing.Subject = "before", labels.Everything()
			if c.existing.Tier == policy.NetworkPolicy {
				c.existing.Namespace = "coffee"
			}
			in.Policies = []policy.Policy{c.existing, c.added}
			p := in.Pods[1]
			p.Labels = maps.Clone(p.Labels)
			p.Labels["more"] = "yes"
			if _, got := CompilerOf(in).PodSyncScope(p); got != c.want {
				t.Errorf("PodStake = %t, want %t", got, c.want)
			}
		})
	}
}
