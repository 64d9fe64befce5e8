package random

import (
	"cmp"
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// randomAPIServer returns up to three endpoints, on nodes or outside the cluster. Their ports may differ, as they do
// after a change of the port.
func (g generator) randomAPIServer(c policy.Cluster) (all []netip.AddrPort) {
	for range g.IntN(4) {
		n := pickRandom(g, c.Nodes)
		address := pickRandom(g, slices.Concat(n.Addresses, n.Addresses, n.UnverifiedIPs, []netip.Addr{pickRandom(g, externalAddrs())}))
		all = append(all, netip.AddrPortFrom(address, pickRandom(g, []uint16{80, 8080, 8080, policy.APIServicePort})))
	}
	return all
}

// maybeAddAPIServerPeer sometimes adds the API server to a NetworkPolicy's rule, and then often the Service's port.
func (g generator) maybeAddAPIServerPeer(r *policy.Rule) {
	if g.IntN(3) > 0 {
		return
	}
	r.Peers = append(r.Peers[:g.IntN(len(r.Peers)+1)], policy.Peer{APIServer: true})
	if g.IntN(2) == 0 {
		r.Ports = append(r.Ports, policy.Port{Protocol: identity.TCP, First: policy.APIServicePort, Last: policy.APIServicePort})
	}
}

// namedPeerRule is a NetworkPolicy's rule with an API server or domain peer, and a pod that the policy selects.
type namedPeerRule struct {
	policy.Rule
	direction policy.Direction
	pod       identity.Pod
}

func namedPeerRules(c policy.Cluster) (all []namedPeerRule) {
	for _, p := range c.Policies {
		for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
			if p.Tier != policy.NetworkPolicy || p.RulesFor(d) == nil {
				continue
			}
			for _, r := range *p.RulesFor(d) {
				for _, pod := range c.Pods {
					if (r.HasAPIServerPeer() || r.HasDomainPeer()) && len(pod.Addresses) > 0 && p.Selects(pod.Namespace, nil, labels.Set(pod.Labels)) {
						all = append(all, namedPeerRule{r, d, pod})
					}
				}
			}
		}
	}
	return all
}

// answersForNetworkPolicies returns DNS answers to the pods whose NetworkPolicies name domains. Some of the IPs are in
// the cluster.
func (g generator) answersForNetworkPolicies(c policy.Cluster) (all []policy.DNSAnswer) {
	for _, r := range namedPeerRules(c) {
		if r.HasDomainPeer() && len(all) < 12 {
			all = append(all,
				policy.DNSAnswer{Pod: r.pod.Key(), Name: pickRandom(g, queriedNames()), Address: pickRandom(g, externalAddrs())},
				policy.DNSAnswer{Pod: r.pod.Key(), Name: pickRandom(g, queriedNames()), Address: g.randomAddr(c)})
		}
	}
	return all
}

// maybeTargetNamedPeer sometimes replaces f with a flow that a rule for the API server or a domain may match.
// Independent choices of IPs and ports would almost never produce such a flow.
func (g generator) maybeTargetNamedPeer(c policy.Cluster, f policy.Flow) policy.Flow {
	if g.IntN(3) > 0 || f.Port == 0 {
		return f
	}
	rules := namedPeerRules(c)
	if len(rules) == 0 {
		return f
	}
	r := pickRandom(g, rules)
	aimed := policy.Flow{Source: pickRandom(g, r.pod.Addresses), Protocol: f.Protocol, Port: f.Port}
	if len(r.Ports) > 0 {
		port := pickRandom(g, r.Ports)
		aimed.Protocol, aimed.Port = port.Protocol, cmp.Or(port.First, f.Port)
	}
	answers := slices.DeleteFunc(slices.Clone(c.DNSAnswers), func(a policy.DNSAnswer) bool { return a.Pod != r.pod.Key() })
	switch {
	case r.HasDomainPeer() && len(answers) > 0 && (!r.HasAPIServerPeer() || g.IntN(2) == 0):
		aimed.Destination = pickRandom(g, answers).Address
	case len(c.APIServer) == 0:
		return f
	case r.direction == policy.Ingress:
		aimed.Source, aimed.Destination = pickRandom(g, c.APIServerSources()), aimed.Source
	default:
		endpoint := pickRandom(g, c.APIServer)
		if aimed.Destination = endpoint.Addr(); g.IntN(3) > 0 {
			aimed.Protocol, aimed.Port = identity.TCP, endpoint.Port()
		}
	}
	if aimed.Source.Is4() != aimed.Destination.Is4() || !g.isRealisticFlow(c, aimed) {
		return f
	}
	return aimed
}
