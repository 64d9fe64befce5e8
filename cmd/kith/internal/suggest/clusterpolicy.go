package suggest

import (
	"strings"

	"github.com/kithnet/kith/policy"
)

// fields are those of an API object.
type fields = map[string]any

// clusterObjectOf returns the API's form of a ClusterNetworkPolicy that accepts connections to domain names: what is suggested has no other.
func clusterObjectOf(p policy.Policy) fields {
	var egress []fields
	for _, r := range *p.Egress {
		var names []string
		for _, peer := range r.Peers {
			for _, d := range peer.Domains {
				names = append(names, string(d))
			}
		}
		var protocols []fields
		for _, port := range r.Ports {
			where := fields{"number": port.First}
			if port.Last != port.First {
				where = fields{"range": fields{"start": port.First, "end": port.Last}}
			}
			protocols = append(protocols, fields{strings.ToLower(port.Protocol.String()): fields{"destinationPort": where}})
		}
		egress = append(egress, fields{"action": r.Action.String(), "to": []fields{{"domainNames": names}}, "protocols": protocols})
	}
	return fields{
		"apiVersion": "policy.networking.k8s.io/v1beta1", "kind": "ClusterNetworkPolicy", "metadata": fields{"name": p.Name},
		"spec": fields{
			"tier": p.Tier.String(), "priority": p.Priority, "egress": egress,
			"subject": fields{"pods": fields{"namespaceSelector": selectorOf(p.Namespaces), "podSelector": selectorOf(p.Subject)}},
		},
	}
}
