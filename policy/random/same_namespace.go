package random

import (
	"fmt"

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
		c.Policies = append(c.Policies, g.randomSameNamespacePolicy(len(c.Policies)))
	}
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
func (g generator) randomSameNamespacePolicy(i int) policy.Policy {
	p := policy.Policy{
		Name: fmt.Sprintf("policy%d", i), Namespaces: labels.Everything(), Subject: g.broadPodSelector(),
		Tier: pickRandom(g, []policy.Tier{policy.Admin, policy.Baseline}), Priority: int32(g.IntN(3)),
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
		Peers:    []policy.Peer{{OwnNamespace: true, Pods: g.broadPodSelector()}},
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

// broadPodSelector returns a selector that usually matches all pods.
func (g generator) broadPodSelector() labels.Selector {
	if g.IntN(3) == 0 {
		return g.randomSelector("app")
	}
	return labels.Everything()
}
