package random

import (
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
)

// addSameNamespacePeers gives some ClusterNetworkPolicies of c peers in the subject's namespace. It sometimes adds a
// policy in which such a peer decides flows in every namespace, because independent selectors rarely select both
// subjects and peers in two namespaces.
func (g generator) addSameNamespacePeers(c *policy.Cluster) {
	for _, p := range c.Policies {
		for _, rules := range []*policy.Rules{p.Ingress, p.Egress} {
			if p.Tier != policy.NetworkPolicy && rules != nil {
				g.limitSomePeersToSameNamespace(*rules)
			}
		}
	}
	if len(c.Namespaces) > 1 && g.IntN(3) == 0 {
		p := g.randomSameNamespacePolicy()
		c.Policies = append(c.Policies, p)
		if g.IntN(2) == 0 {
			c.Policies = append(c.Policies, g.randomPolicyBeside(p))
		}
	}
}

// randomPolicyBeside returns a policy with other rules for the subjects of p, so that a chain holds both policies.
func (g generator) randomPolicyBeside(p policy.Policy) policy.Policy {
	p.Name, p.Priority = "neighbor", int32(g.IntN(3))
	p.Ingress, p.Egress = g.randomRules(p.Tier, policy.Ingress), g.randomRules(p.Tier, policy.Egress)
	return p
}

func (g generator) limitSomePeersToSameNamespace(rules policy.Rules) {
	for _, r := range rules {
		for i, peer := range r.Peers {
			if peer.SelectsPods() && g.IntN(4) == 0 {
				r.Peers[i] = policy.Peer{OwnNamespace: true, Pods: peer.Pods}
			}
		}
	}
}

// randomSameNamespacePolicy returns a ClusterNetworkPolicy for all namespaces that treats the peers in the subject's
// namespace differently from other pods.
func (g generator) randomSameNamespacePolicy() policy.Policy {
	name := pickRandom(g, []string{"isolate", "separate"}) // before or after the names of the other policies
	p := policy.Policy{
		Name: name, Namespaces: labels.Everything(), Subject: labels.Everything(),
		Tier: pickRandom(g, []policy.Tier{policy.Admin, policy.Baseline}), Priority: int32(g.IntN(3)),
	}
	if g.IntN(4) == 0 {
		p.Subject = g.randomSelector("app")
	}
	switch g.IntN(3) {
	case 0:
		p.Ingress = g.randomSameNamespaceRules()
	case 1:
		p.Egress = g.randomSameNamespaceRules()
	case 2:
		p.Ingress, p.Egress = g.randomSameNamespaceRules(), g.randomSameNamespaceRules()
	}
	return p
}

func (g generator) randomSameNamespaceRules() *policy.Rules {
	inside := policy.Rule{
		Action:   pickRandom(g, []policy.Action{policy.Accept, policy.Deny, policy.Pass}),
		Peers:    []policy.Peer{{OwnNamespace: true, Pods: pickRandom(g, []labels.Selector{labels.Everything(), g.randomSelector("app", "role")})}},
		AllPorts: g.IntN(3) > 0,
	}
	if !inside.AllPorts {
		inside.Ports = []policy.Port{g.randomPort(), g.randomPort(), g.randomPort()}
	}
	others := policy.Rule{Action: policy.Deny, AllPorts: true, Peers: []policy.Peer{{Namespaces: labels.Everything(), Pods: labels.Everything()}}}
	if inside.Action == policy.Deny {
		return &policy.Rules{inside}
	}
	return &policy.Rules{inside, others}
}
