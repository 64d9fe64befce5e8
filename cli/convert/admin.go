package convert

import (
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// parseAdminPolicy parses an AdminNetworkPolicy or a BaselineAdminNetworkPolicy, and stores its rules in root.input.
func parseAdminPolicy(root field) {
	s, spec := root.input, root.allowOnlyKeys("apiVersion", "kind", "metadata", "spec", "status").lookup("spec")
	actions := map[string]policy.Action{"Allow": policy.Accept, "Deny": policy.Deny}
	if s.object.Kind == "AdminNetworkPolicy" {
		spec.allowOnlyKeys("priority", "subject", "ingress", "egress")
		s.order, actions["Pass"] = float64(valueOr(spec.lookup("priority").required(), int32(0))), policy.Pass
	} else {
		spec.allowOnlyKeys("subject", "ingress", "egress")
		s.tier, s.order = policy.Baseline, lastPriority
	}
	subject := parseAdminPodSelector(spec.lookup("subject").oneOf("namespaces", "pods"))
	for _, d := range bothDirections() {
		part := ruleSection{origin: spec, subject: subject, direction: d}
		for _, f := range spec.lookup(d.String()).items() {
			action, known := actions[f.allowOnlyKeys("name", "action", peerKey(d), "ports").lookup("action").scalarText()]
			if !known {
				f.lookup("action").reject("unknown action")
			}
			r := parsedRule{Rule: policy.Rule{Name: f.lookup("name").scalarText(), Action: action, AllPorts: !f.lookup("ports").present()}, origin: f}
			for _, peer := range f.lookup(peerKey(d)).items() {
				r.Peers = append(r.Peers, parseAdminPeers(peer)...)
			}
			for _, port := range f.lookup("ports").items() {
				r.Ports = append(r.Ports, parseAdminPort(port))
			}
			if !r.matchesAnyTraffic() {
				f.reject("the lists of peers and ports must not be empty")
			}
			part.rules = append(part.rules, r)
		}
		s.sections = append(s.sections, part)
	}
}

func parseAdminPodSelector(key string, f field) podSelector {
	if key == "namespaces" {
		return podSelector{f.buildSelector(f.selectorTerms()), allPods().labels}
	}
	f.allowOnlyKeys("namespaceSelector", "podSelector")
	return podSelector{f.buildSelector(f.lookup("namespaceSelector").required().selectorTerms()), f.buildSelector(f.lookup("podSelector").required().selectorTerms())}
}

func parseAdminPeers(peer field) (out []policy.Peer) {
	switch key, f := peer.oneOf("namespaces", "pods", "nodes", "networks", "domainNames"); key {
	case "namespaces", "pods":
		return []policy.Peer{parseAdminPodSelector(key, f).peer()}
	case "nodes":
		return []policy.Peer{{Nodes: f.buildSelector(f.selectorTerms())}}
	case "networks":
		return ipBlockPeers(parseNetworks(f.items()...), nil)
	case "domainNames":
		for _, item := range f.items() {
			name := policy.NormalizeDomain(item.scalarText())
			if !domainName.MatchString(strings.TrimPrefix(string(name), "*.")) {
				item.reject(item.withVariableHint("is not a domain name of two or more labels"))
			}
			out = append(out, policy.Peer{Domains: []policy.Domain{name}})
		}
	}
	return out
}

func parseAdminPort(port field) policy.Port {
	key, f := port.oneOf("portNumber", "portRange", "namedPort")
	if key == "namedPort" {
		// The protocol is a placeholder: the generated ClusterNetworkPolicy, like the input, gives a named port no
		// protocol.
		return policy.Port{Protocol: identity.TCP, Name: f.scalarText()}
	}
	protocol, first, last := identity.TCP, "port", "port"
	if key == "portRange" {
		first, last = "start", "end"
	}
	if f.allowOnlyKeys("protocol", first, last).lookup("protocol").present() {
		protocol = f.lookup("protocol").parseProtocol()
	}
	return f.parsePort(protocol, f.lookup(first).scalarText(), f.lookup(last).scalarText())
}
