package convert

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// calicoOrderOfK8sPolicies is the value of spec.order that Calico implicitly assigns to Kubernetes NetworkPolicies.
const calicoOrderOfK8sPolicies = 1000

// parseCalicoPolicy parses a Calico NetworkPolicy or GlobalNetworkPolicy, and stores its rules in root.input. In
// Calico, the first matching rule across all policies decides, and a selected pod's traffic that matches no rule is
// denied.
func parseCalicoPolicy(root field) {
	s, spec := root.input, root.allowOnlyKeys("apiVersion", "kind", "metadata", "spec", "status").lookup("spec").required()
	forHosts := []string{"doNotTrack", "preDNAT", "applyOnForward"}
	spec.allowOnlyKeys(append(forHosts, "tier", "order", "selector", "namespaceSelector", "types", "ingress", "egress", "performanceHints")...)
	for _, key := range forHosts {
		if valueOr(spec.lookup(key), false) {
			spec.lookup(key).reject("host endpoint policies have no equivalent")
		}
	}
	if valueOr(spec.lookup("tier"), "default") != "default" {
		spec.lookup("tier").reject("only the default tier is supported")
	}
	s.name, s.order = strings.TrimPrefix(s.name, "default."), valueOr(spec.lookup("order"), math.Inf(1))
	for _, d := range calicoPolicyTypes(spec) {
		var rules []parsedRule
		for _, f := range spec.lookup(d.String()).items() {
			if r := parseCalicoRule(f, d); r.matchesAnyTraffic() {
				rules = append(rules, r)
			}
		}
		for _, subject := range parseCalicoPodSelectors(spec) {
			s.sections = append(s.sections, ruleSection{spec.lookup("selector"), subject.inNamespace(s.namespace), d, true, slices.Clone(rules)})
		}
	}
}

func calicoPolicyTypes(spec field) (out []policy.Direction) {
	for _, f := range spec.lookup("types").items() {
		d, known := map[string]policy.Direction{"Ingress": policy.Ingress, "Egress": policy.Egress}[f.scalarText()]
		if !known || slices.Contains(out, d) {
			f.reject("must be Ingress or Egress, each at most once")
			return nil
		}
		out = append(out, d)
	}
	switch {
	case len(out) > 0:
		return out
	case strings.HasPrefix(spec.input.object.APIVersion, "crd."):
		spec.lookup("types").addFinding(Narrower, "is missing, and Calico's API did not set its default; both directions are isolated")
	case len(spec.lookup("egress").items()) == 0:
		return []policy.Direction{policy.Ingress}
	case len(spec.lookup("ingress").items()) == 0:
		return []policy.Direction{policy.Egress}
	}
	return bothDirections()
}

func parseCalicoRule(f field, d policy.Direction) (r parsedRule) {
	switch action := f.lookup("action"); action.scalarText() {
	case "Allow":
		f.omitted = new(bool)
	case "Deny":
		r.Action = policy.Deny
	case "Log":
		action.addFinding(Exact, "warning: Log rules are omitted; use kith flows")
		return r
	default:
		action.reject("only Allow, Deny and Log are supported")
	}
	r.origin = f
	unsupported := []string{"notProtocol", "icmp", "notICMP", "ipVersion", "http"}
	f.allowOnlyKeys(append(unsupported, "action", "metadata", "protocol", "source", "destination")...).markUnsupportedKeys(unsupported...)
	peer, local := f.lookup("source"), f.lookup("destination")
	if d == policy.Egress {
		peer, local = local, peer
	}
	addressing := []string{"selector", "namespaceSelector", "nets", "notNets"}
	unsupported = []string{"notSelector", "notPorts", "serviceAccounts", "services", "domains"}
	known := slices.Concat(addressing, unsupported, []string{"ports"})
	peer.allowOnlyKeys(known...).markUnsupportedKeys(unsupported...)
	local.allowOnlyKeys(known...).markUnsupportedKeys(append(unsupported, addressing...)...)
	f.lookup("source").markUnsupportedKeys("ports")
	r.Peers, r.AllPeers = parseCalicoPeers(peer)
	ports := f.lookup("destination").lookup("ports").items()
	if r.AllPorts = !f.lookup("protocol").present() && len(ports) == 0; r.AllPorts {
		return r
	}
	protocol := f.lookup("protocol").required().parseProtocol()
	for _, p := range ports {
		first, last, isRange := strings.Cut(p.scalarText(), ":")
		if !isRange {
			last = first
		}
		r.Ports = append(r.Ports, p.parsePort(protocol, first, last))
	}
	if len(ports) == 0 {
		r.Ports = []policy.Port{{Protocol: protocol, First: 1, Last: math.MaxUint16}}
	}
	return r
}

func parseCalicoPeers(f field) (peers []policy.Peer, all bool) {
	nets, except := parseNetworks(f.lookup("nets").items()...), parseNetworks(f.lookup("notNets").items()...)
	byLabel := f.lookup("selector").scalarText()+f.lookup("namespaceSelector").scalarText() != ""
	switch {
	case byLabel && len(nets)+len(except) > 0:
		f.markUnsupported("selectors cannot be combined with networks")
	case byLabel:
		for _, p := range parseCalicoPodSelectors(f) {
			if f.lookup("namespaceSelector").scalarText() == "" {
				p = p.inNamespace(f.input.namespace)
			}
			peers = append(peers, p.peer())
		}
	case len(nets) > 0:
		return ipBlockPeers(nets, except), false
	case len(except) > 0: // with notNets alone, the rule applies only to the IP families that notNets mentions
		return slices.DeleteFunc(ipBlockPeers(allNetworks(), except), func(p policy.Peer) bool { return len(p.Block.Except) == 0 }), false
	default:
		return nil, true
	}
	return peers, false
}

// calicoOnlyLabel matches the labels that only Calico sets.
var calicoOnlyLabel = regexp.MustCompile(`^(projectcalico\.org/|pcns\.|pcsa\.)`)

// parseCalicoPodSelectors converts the selector and namespaceSelector in f. Kubernetes selectors have no OR, so it
// returns one podSelector for each alternative.
func parseCalicoPodSelectors(f field) (out []podSelector) {
	// split separates the terms on nameKey, Calico's label for a namespace's name, from the other terms. It rewrites
	// nameKey to the equivalent Kubernetes label.
	split := func(terms []labelTerm, nameKey string) (name, others []labelTerm) {
		for _, t := range terms {
			switch {
			case t.key == nameKey:
				name = append(name, labelTerm{identity.NameLabel, t.operator, t.values})
			case calicoOnlyLabel.MatchString(t.key):
				f.markUnsupported(fmt.Sprintf("the label %q exists only in Calico", t.key))
			default:
				others = append(others, t)
			}
		}
		return name, others
	}
	namespaces, selectors := f.lookup("namespaceSelector").calicoSelector(), f.lookup("selector").calicoSelector()
	if len(namespaces)*len(selectors) > maxAlternatives {
		f.markUnsupported(errTooComplex.Error())
		return nil
	}
	for _, namespace := range namespaces {
		for _, selector := range selectors {
			name, ofNamespace := split(namespace, "projectcalico.org/name")
			podNamespace, ofPod := split(selector, "projectcalico.org/namespace")
			out = append(out, podSelector{f.buildSelector(slices.Concat(name, podNamespace, ofNamespace)), f.buildSelector(ofPod)})
		}
	}
	return out
}

func (f field) calicoSelector() dnfSelector {
	out, err := parseSelector(f.scalarText())
	if err != nil {
		f.markUnsupported(err.Error())
	}
	return out
}
