package suggestcmd

import (
	"strings"

	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy"
)

// jsonObject is an API object, or a part of one, in unstructured form.
type jsonObject = map[string]any

// toClusterNetworkPolicy converts p to a ClusterNetworkPolicy object. That API can express neither "all peers" nor
// ipBlock exceptions, so p must not use them.
func toClusterNetworkPolicy(p policy.Policy) jsonObject {
	spec := jsonObject{"tier": p.Tier.String(), "priority": p.Priority, "subject": toClusterPolicyPeer(policy.Peer{Namespaces: p.Namespaces, Pods: p.Subject})}
	if p.Ingress != nil {
		spec["ingress"] = toClusterPolicyRules(*p.Ingress, "from")
	}
	if p.Egress != nil {
		spec["egress"] = toClusterPolicyRules(*p.Egress, "to")
	}
	return jsonObject{"apiVersion": "policy.networking.k8s.io/v1beta1", "kind": "ClusterNetworkPolicy", "metadata": jsonObject{"name": p.Name}, "spec": spec}
}

func toClusterPolicyRules(rules policy.Rules, peerKey string) (out []jsonObject) {
	for _, r := range rules {
		var peers, protocols []jsonObject
		for _, peer := range r.Peers {
			peers = append(peers, toClusterPolicyPeer(peer))
		}
		for _, port := range r.Ports {
			protocols = append(protocols, toClusterPolicyProtocol(port))
		}
		rule := jsonObject{"action": r.Action.String(), peerKey: peers}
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

func toClusterPolicyPeer(p policy.Peer) jsonObject {
	switch {
	case len(p.Domains) > 0:
		return jsonObject{"domainNames": p.Domains}
	case p.Block != nil:
		return jsonObject{"networks": []string{p.Block.CIDR.String()}}
	case p.Nodes != nil:
		return jsonObject{"nodes": toLabelSelector(p.Nodes)}
	}
	namespaces := reservedkeys.SameNamespaceSelector()
	if !p.OwnNamespace {
		namespaces = toLabelSelector(p.Namespaces)
	}
	return jsonObject{"pods": jsonObject{"namespaceSelector": namespaces, "podSelector": toLabelSelector(p.Pods)}}
}

func toClusterPolicyProtocol(port policy.Port) jsonObject {
	if port.Name != "" {
		return jsonObject{"destinationNamedPort": port.Name}
	}
	where := jsonObject{"number": port.First}
	if port.Last != port.First {
		where = jsonObject{"range": jsonObject{"start": port.First, "end": port.Last}}
	}
	return jsonObject{strings.ToLower(port.Protocol.String()): jsonObject{"destinationPort": where}}
}
