package policy_test

import (
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// TestDomainMatchesExactAndWildcardNames checks the examples from the ClusterNetworkPolicy API documentation, and
// similar-looking names that must not match.
func TestDomainMatchesExactAndWildcardNames(t *testing.T) {
	for rule, names := range map[string]map[string]bool{
		"kubernetes.io": {
			"kubernetes.io": true, "Kubernetes.IO.": true, "www.kubernetes.io": false, "blog.kubernetes.io": false,
			"my-kubernetes.io": false, "wikipedia.org": false, "\u212aubernetes.io": false,
		},
		"blog.kubernetes.io": {"blog.kubernetes.io": true, "www.kubernetes.io": false, "kubernetes.io": false},
		"*.kubernetes.io": {
			"www.kubernetes.io": true, "latest.blog.kubernetes.io": true, "kubernetes.io": false, ".kubernetes.io": false,
			"my-kubernetes.io": false, "wikipedia.org": false, "kubernetes.io.wikipedia.org": false,
		},
	} {
		for name, want := range names {
			if got := policy.NormalizeDomain(rule).Matches(policy.NormalizeDomain(name)); got != want {
				t.Errorf("%s matches %s: got %t, want %t", rule, name, got, want)
			}
		}
	}
}

// TestDomainRuleMatchesOnlyIPsResolvedBySamePod checks that DNS answers to other pods, or for other names, do not
// count.
func TestDomainRuleMatchesOnlyIPsResolvedBySamePod(t *testing.T) {
	const bar, outside = "10.244.2.5", "203.0.113.7"
	rules := []policy.Rule{
		{Action: policy.Accept, Peers: []policy.Peer{{Domains: []policy.Domain{"*.example.com"}}}, Ports: []policy.Port{tcpPortRange(443, 443)}},
		{Action: policy.Deny, Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: prefix("0.0.0.0/0")}}}, AllPorts: true},
	}
	answer := func(pod, name, address string) policy.DNSAnswer {
		return policy.DNSAnswer{Pod: identity.PodKey{Namespace: "coffee", Name: pod}, Name: policy.Domain(name), Address: addr(address)}
	}
	const accepts, maybe = "Admin egress rule 0 of a accepts it", "Admin egress rule 0 of a accepts only IPs that its domain names resolved to, Admin egress rule 1 of a denies it"
	for name, tt := range map[string]struct {
		dnsAnswer policy.DNSAnswer
		port      uint16
		reason    string
	}{
		"answered":        {answer("bar", "www.example.com", outside), 443, accepts},
		"another port":    {answer("bar", "www.example.com", outside), 80, "Admin egress rule 1 of a denies it"},
		"another name":    {answer("bar", "example.com", outside), 443, maybe},
		"another address": {answer("bar", "www.example.com", "203.0.113.8"), 443, maybe},
		"another pod":     {answer("shop", "www.example.com", outside), 443, maybe},
	} {
		t.Run(name, func(t *testing.T) {
			c := testCluster()
			c.Policies, c.DNSAnswers = []policy.Policy{clusterPolicyForBarPod(t, policy.Admin, "a", policy.Egress, rules...)}, []policy.DNSAnswer{tt.dnsAnswer}
			got := policy.Decide(c, policy.Flow{Source: addr(bar), Destination: addr(outside), Protocol: identity.TCP, Port: tt.port}).Egress
			if got.Reason != tt.reason || got.Allowed != (tt.reason == accepts) {
				t.Errorf("allowed is %t: %s; want %s", got.Allowed, got.Reason, tt.reason)
			}
		})
	}
}
