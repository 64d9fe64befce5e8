package compile

import (
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestAnnouncementEndsAccessOfReusedIP checks that a node without the API server gets the same ruleset from an
// announcement as from a status in which the previous pod has no IP.
func TestAnnouncementEndsAccessOfReusedIP(t *testing.T) {
	shop := []policy.Peer{{OwnNamespace: true, Pods: mustSelector(t, "app=coffeeshop")}}
	toNamedPort := policy.Rule{Peers: shop, Ports: []policy.Port{{Protocol: identity.TCP, Name: "my-http"}}}
	for name, allow := range map[string]func(*Input){
		"ingress rule": func(in *Input) { in.Policies[0].Ingress = isolatingRules(policy.Rule{Peers: shop, AllPorts: true}) },
		"egress rule":  func(in *Input) { in.Policies[0].Egress = isolatingRules(policy.Rule{Peers: shop, AllPorts: true}) },
		"named port":   func(in *Input) { in.Policies[0].Egress = isolatingRules(toNamedPort) },
		"egress gateway": func(in *Input) {
			in.Network.Egress = gatewayRulesOf(gatewayFor("coffeeshop", "one", "198.51.100.0/24", "::/0"))
		},
	} {
		for _, next := range []identity.PodRef{{}, {Pod: identity.PodKey{Namespace: "tea", Name: "stranger"}, UID: "9"}} {
			in := coffeeCluster()
			in.Pods[0].Node, in.Pods[0].Ports = "two", in.Pods[1].Ports
			in.Policies = []policy.Policy{{Namespace: "coffee", Name: "shop", Subject: mustSelector(t, "*")}}
			allow(&in)
			c := CompilerOf(in)
			c.Commit()
			c.PutAnnouncement(identity.Announcement{PodRef: next, Node: "two", Addresses: in.Pods[0].Addresses, Sequence: 1})
			if c.Commit().Empty() {
				t.Errorf("%s, next pod %v: the announcement changed nothing", name, next.Pod)
			}
			in.Pods[0].Addresses = nil
			if d := ruleset.Diff(c.Ruleset(), Compile(in)); !d.Empty() {
				t.Errorf("%s, next pod %v: the ruleset lacks:\n%s", name, next.Pod, d)
			}
		}
	}
}
