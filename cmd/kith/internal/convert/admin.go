package convert

import (
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// parseAdminPolicy parses an AdminNetworkPolicy or a BaselineAdminNetworkPolicy, and stores its rules in root.input.
func readAdminPolicy(root field) {
	s, spec := root.input, root.allowKeys("apiVersion", "kind", "metadata", "spec", "status").lookup("spec")
	actions := map[string]policy.Action{"Allow": policy.Accept, "Deny": policy.Deny}
	if s.object.Kind == "AdminNetworkPolicy" {
		spec.allowKeys("priority", "subject", "ingress", "egress")
		s.order, actions["Pass"] = float64(valueOr(spec.lookup("priority").required(), int32(0))), policy.Pass
	} else {
		spec.allowKeys("subject", "ingress", "egress")
		s.tier, s.order = policy.Baseline, lastPriority
	}
	subject := adminPods(spec.lookup("subject").oneOf("namespaces", "pods"))
	for _, d := range bothDirections() {
		part := ruleSection{origin: spec, subject: subject, direction: d}
		for _, f := range spec.lookup(d.String()).items() {
			action, known := actions[f.allowKeys("name", "action", peerKey(d), "ports").lookup("action").scalarText()]
			if !known {
				f.lookup("action").reject("unknown action")
			}
			r := parsedRule{policy.Rule{Name: f.lookup("name").scalarText(), Action: action, AllPorts: !f.lookup("ports").present()}, f}
			for _, peer := range f.lookup(peerKey(d)).items() {
				r.Peers = append(r.Peers, adminPeers(peer)...)
			}
			for _, port := range f.lookup("ports").items() {
				r.Ports = append(r.Ports, adminPort(port))
			}
			if !r.effective() {
				f.reject("the lists of peers and ports must not be empty")
			}
			part.rules = append(part.rules, r)
		}
		s.sections = append(s.sections, part)
	}
}

func adminPods(key string, f field) podSelector {
	if key == "namespaces" {
		return podSelector{f.selector(f.selectorTerms()), allPods().labels}
	}
	f.allowKeys("namespaceSelector", "podSelector")
	return podSelector{f.selector(f.lookup("namespaceSelector").required().selectorTerms()), f.selector(f.lookup("podSelector").required().selectorTerms())}
}

func adminPeers(peer field) (out []policy.Peer) {
	switch key, f := peer.oneOf("namespaces", "pods", "nodes", "networks", "domainNames"); key {
	case "namespaces", "pods":
		return []policy.Peer{adminPods(key, f).peer()}
	case "nodes":
		return []policy.Peer{{Nodes: f.selector(f.selectorTerms())}}
	case "networks":
		return ipBlockPeers(parseNetworks(f.items()...), nil)
	case "domainNames":
		for _, name := range f.scalarTexts() {
			out = append(out, policy.Peer{Domains: []policy.Domain{policy.MakeDomain(name)}})
		}
	}
	return out
}

func adminPort(port field) policy.Port {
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
	if f.allowKeys("protocol", first, last).lookup("protocol").present() {
		protocol = f.lookup("protocol").protocol()
	}
	return f.port(protocol, f.lookup(first).scalarText(), f.lookup(last).scalarText())
}
