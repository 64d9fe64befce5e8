package suggest

import (
	"strings"

	"github.com/kithnet/kith/policy"
)

// jsonObject is an API object, or a part of one, in unstructured form.
type fields = map[string]any

// toClusterNetworkPolicy converts p to a ClusterNetworkPolicy object. The rules of p must list their peers, and its IP
// blocks must have no exceptions.
func clusterObjectOf(p policy.Policy) fields {
	spec := fields{"tier": p.Tier.String(), "priority": p.Priority, "subject": clusterPeer(policy.Peer{Namespaces: p.Namespaces, Pods: p.Subject})}
	if p.Ingress != nil {
		spec["ingress"] = clusterRules(*p.Ingress, "from")
	}
	if p.Egress != nil {
		spec["egress"] = clusterRules(*p.Egress, "to")
	}
	return fields{"apiVersion": "policy.networking.k8s.io/v1beta1", "kind": "ClusterNetworkPolicy", "metadata": fields{"name": p.Name}, "spec": spec}
}

func clusterRules(rules policy.Rules, peerKey string) (out []fields) {
	for _, r := range rules {
		var peers, protocols []fields
		for _, peer := range r.Peers {
			peers = append(peers, clusterPeer(peer))
		}
		for _, port := range r.Ports {
			protocols = append(protocols, clusterProtocol(port))
		}
		rule := fields{"action": r.Action.String(), peerKey: peers}
		if !r.AllPorts {
			rule["protocols"] = protocols
		}
		if r.Name != "" {
			rule["name"] = r.Name
		}
		out = append(out, rule)
	}
	return out
}

func clusterPeer(p policy.Peer) fields {
	switch {
	case len(p.Domains) > 0:
		return fields{"domainNames": p.Domains}
	case p.Block != nil:
		return fields{"networks": []string{p.Block.CIDR.String()}}
	case p.Nodes != nil:
		return fields{"nodes": selectorOf(p.Nodes)}
	}
	return fields{"pods": fields{"namespaceSelector": selectorOf(p.Namespaces), "podSelector": selectorOf(p.Pods)}}
}

func clusterProtocol(port policy.Port) fields {
	if port.Name != "" {
		return fields{"destinationNamedPort": port.Name}
	}
	where := fields{"number": port.First}
	if port.Last != port.First {
		where = fields{"range": fields{"start": port.First, "end": port.Last}}
	}
	return fields{strings.ToLower(port.Protocol.String()): fields{"destinationPort": where}}
}
