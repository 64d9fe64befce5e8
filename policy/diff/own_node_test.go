package diff

import (
	"net/netip"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

func TestConnectionWithOwnNodeNeedsARule(t *testing.T) {
	node := policy.Node{Name: "a", Addresses: kithtest.Addrs("172.18.0.2"), PodCIDRs: kithtest.Prefixes("10.244.1.0/24")}
	before := policy.Cluster{Namespaces: []identity.Namespace{{Name: "shop"}}, Nodes: []policy.Node{node}}
	pod := flow.Endpoint{Address: netip.MustParseAddr("10.244.1.2"), Port: 8080, Owner: &flow.Owner{Namespace: "shop", Pod: "web"}}
	host := flow.Endpoint{Address: node.Addresses[0], Port: 9100, Owner: &flow.Owner{Node: "a"}}
	forNodes := policy.Rules{{Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("172.18.0.0/16")}}}, AllPorts: true}}
	for _, rules := range []policy.Rules{{}, forNodes} {
		after := before
		after.Policies = []policy.Policy{{Namespace: "shop", Name: "p", Subject: labels.Everything(), Ingress: &rules, Egress: &rules}}
		for _, s := range EvaluateRecords(before, after, []flow.Record{
			{Direction: flow.Egress, Verdict: flow.Allowed, Protocol: "TCP", Source: pod, Destination: host},
			{Direction: flow.Ingress, Verdict: flow.Allowed, Protocol: "TCP", Source: host, Destination: pod},
		}) {
			isIngress, hasRule := s.Source.Pod == "", len(rules) > 0
			if s.AllowedAfter != (hasRule || isIngress) || (s.Uncertainty != "") != (isIngress && !hasRule) {
				t.Errorf("%d rules: got %+v, want a denial of egress and a doubt about ingress, only without a rule", len(rules), s)
			}
		}
	}
}

func TestDenyOfNodesAddsNothingToDefaultDeny(t *testing.T) {
	defaultDeny := policy.Policy{Namespace: "shop", Name: "deny", Subject: labels.Everything(), Egress: &policy.Rules{}}
	denyNodes := policy.Policy{
		Tier: policy.Admin, Name: "nodes", Namespaces: labels.SelectorFromSet(labels.Set{"kubernetes.io/metadata.name": "shop"}), Subject: labels.Everything(),
		Egress: &policy.Rules{{Action: policy.Deny, Peers: []policy.Peer{{Nodes: labels.Everything()}}, AllPorts: true}},
	}
	r := Compare(policy.Cluster{Policies: []policy.Policy{defaultDeny, denyNodes}}, policy.Cluster{Policies: []policy.Policy{defaultDeny}}, ByCause)
	for _, l := range r.Selectors {
		t.Errorf("got a change to allowed: %t for %s to %v, want none", l.New.Allowed, l.Subject, l.Peers)
	}
}
