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

// kubernetesOrder is the order at which Calico evaluates Kubernetes NetworkPolicies.
const kubernetesOrder = 1000

// readCalico reads a NetworkPolicy or a GlobalNetworkPolicy. The first matching rule of all policies decides, and
// traffic of a selected pod that matches none is denied.
func readCalico(root field) {
	s, spec := root.source, root.only("apiVersion", "kind", "metadata", "spec", "status").get("spec").required()
	forHosts := []string{"doNotTrack", "preDNAT", "applyOnForward"}
	spec.only(append(forHosts, "tier", "order", "selector", "namespaceSelector", "types", "ingress", "egress", "performanceHints")...)
	for _, key := range forHosts {
		if valueOr(spec.get(key), false) {
			spec.get(key).reject("host endpoint policies have no equivalent")
		}
	}
	if valueOr(spec.get("tier"), "default") != "default" {
		spec.get("tier").reject("only the default tier is supported")
	}
	s.name, s.order = strings.TrimPrefix(s.name, "default."), valueOr(spec.get("order"), math.Inf(1))
	for _, d := range calicoTypes(spec) {
		var rules []rule
		for _, f := range spec.get(d.String()).items() {
			if r := calicoRule(f, d); r.effective() {
				rules = append(rules, r)
			}
		}
		for _, subject := range calicoPods(spec) {
			s.sections = append(s.sections, section{spec.get("selector"), subject.within(s.namespace), d, true, slices.Clone(rules)})
		}
	}
}

func calicoTypes(spec field) (out []policy.Direction) {
	for _, f := range spec.get("types").items() {
		d, known := map[string]policy.Direction{"Ingress": policy.Ingress, "Egress": policy.Egress}[f.text()]
		if !known || slices.Contains(out, d) {
			f.reject("must be Ingress or Egress, each at most once")
			return nil
		}
		out = append(out, d)
	}
	switch {
	case len(out) > 0:
		return out
	case strings.HasPrefix(spec.source.object.APIVersion, "crd."):
		spec.get("types").report(Narrower, "is missing, and Calico's API did not set its default; both directions are isolated")
	case len(spec.get("egress").items()) == 0:
		return []policy.Direction{policy.Ingress}
	case len(spec.get("ingress").items()) == 0:
		return []policy.Direction{policy.Egress}
	}
	return directions()
}

func calicoRule(f field, d policy.Direction) (r rule) {
	switch action := f.get("action"); action.text() {
	case "Allow":
		f.omitted = new(bool)
	case "Deny":
		r.Action = policy.Deny
	case "Log":
		action.report(Exact, "warning: Log rules are omitted; use kith flows")
		return r
	default:
		action.reject("only Allow, Deny and Log are supported")
	}
	r.at = f
	missing := []string{"notProtocol", "icmp", "notICMP", "ipVersion", "http"}
	f.only(append(missing, "action", "metadata", "protocol", "source", "destination")...).lacks(missing...)
	peer, local := f.get("source"), f.get("destination")
	if d == policy.Egress {
		peer, local = local, peer
	}
	addressing := []string{"selector", "namespaceSelector", "nets", "notNets"}
	missing = []string{"notSelector", "notPorts", "serviceAccounts", "services", "domains"}
	known := slices.Concat(addressing, missing, []string{"ports"})
	peer.only(known...).lacks(missing...)
	local.only(known...).lacks(append(missing, addressing...)...)
	f.get("source").lacks("ports")
	r.Peers, r.AllPeers = calicoPeers(peer)
	ports := f.get("destination").get("ports").items()
	if r.AllPorts = !f.get("protocol").present() && len(ports) == 0; r.AllPorts {
		return r
	}
	protocol := f.get("protocol").required().protocol()
	for _, p := range ports {
		first, last, isRange := strings.Cut(p.text(), ":")
		if !isRange {
			last = first
		}
		r.Ports = append(r.Ports, p.port(protocol, first, last))
	}
	if len(ports) == 0 {
		r.Ports = []policy.Port{{Protocol: protocol, First: 1, Last: math.MaxUint16}}
	}
	return r
}

func calicoPeers(f field) (peers []policy.Peer, all bool) {
	nets, except := networks(f.get("nets").items()...), networks(f.get("notNets").items()...)
	byLabel := f.get("selector").text()+f.get("namespaceSelector").text() != ""
	switch {
	case byLabel && len(nets)+len(except) > 0:
		f.unsupported("selectors cannot be combined with networks")
	case byLabel:
		for _, p := range calicoPods(f) {
			if f.get("namespaceSelector").text() == "" {
				p = p.within(f.source.namespace)
			}
			peers = append(peers, p.peer())
		}
	case len(nets) > 0:
		return blocks(nets, except), false
	case len(except) > 0: // the rule applies only to the IP families that notNets mentions
		return slices.DeleteFunc(blocks(allNetworks(), except), func(p policy.Peer) bool { return len(p.Block.Except) == 0 }), false
	default:
		return nil, true
	}
	return peers, false
}

// calicoLabel matches the labels that only Calico sets.
var calicoLabel = regexp.MustCompile(`^(projectcalico\.org/|pcns\.|pcsa\.)`)

// calicoPods returns the pod sets whose union is matched by the selector and namespaceSelector in f.
func calicoPods(f field) (out []pods) {
	// split separates the terms that match a namespace's name from the other terms.
	split := func(terms []term, nameKey string) (name, others []term) {
		for _, t := range terms {
			switch {
			case t.key == nameKey:
				name = append(name, term{identity.NameLabel, t.operator, t.values})
			case calicoLabel.MatchString(t.key):
				f.unsupported(fmt.Sprintf("the label %q exists only in Calico", t.key))
			default:
				others = append(others, t)
			}
		}
		return name, others
	}
	namespaces, selectors := f.get("namespaceSelector").expression(), f.get("selector").expression()
	if len(namespaces)*len(selectors) > maxAlternatives {
		f.unsupported(errTooComplex.Error())
		return nil
	}
	for _, namespace := range namespaces {
		for _, selector := range selectors {
			name, ofNamespace := split(namespace, "projectcalico.org/name")
			home, ofPod := split(selector, "projectcalico.org/namespace")
			out = append(out, pods{f.selector(slices.Concat(name, home, ofNamespace)), f.selector(ofPod)})
		}
	}
	return out
}

func (f field) expression() alternatives {
	out, err := parseSelector(f.text())
	if err != nil {
		f.unsupported(err.Error())
	}
	return out
}
