package convert

import (
	"cmp"
	"math"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
)

// calicoOrderOfK8sPolicies is the value of spec.order that Calico implicitly assigns to Kubernetes NetworkPolicies.
const calicoOrderOfK8sPolicies = 1000

// parseCalicoPolicy parses a Calico NetworkPolicy or GlobalNetworkPolicy, and stores its rules in root.input. In
// Calico, the first matching rule across all policies decides, and a selected pod's traffic that matches no rule is
// denied.
func (p *parser) parseCalicoPolicy(root field) {
	s, spec := root.input, root.allowOnlyKeys("apiVersion", "kind", "metadata", "spec", "status").lookup("spec").required()
	forHosts := []string{"doNotTrack", "preDNAT", "applyOnForward"}
	spec.allowOnlyKeys(append(forHosts, "tier", "order", "selector", "namespaceSelector", "serviceAccountSelector", "types", "ingress", "egress", "performanceHints")...)
	for _, key := range forHosts {
		if valueOr(spec.lookup(key), false) {
			spec.lookup(key).reject(hostPolicyProblem)
		}
	}
	if tier := spec.lookup("tier"); tier.scalarText() != "" && tier.scalarText() != "default" {
		tier.reject("only the default tier is supported")
	}
	if accounts := spec.lookup("serviceAccountSelector"); accounts.scalarText() != "" {
		accounts.reject("service accounts cannot be selected")
	}
	if s.order = valueOr(spec.lookup("order"), math.Inf(1)); math.IsNaN(s.order) {
		spec.lookup("order").reject("must be a number")
	}
	subjects := parseCalicoSubjects(spec)
	for _, d := range calicoPolicyTypes(spec) {
		var rules []calicoRule
		for _, f := range spec.lookup(d.String()).items() {
			if r := p.parseCalicoRule(f, d); r.matchesAnyTraffic() {
				rules = append(rules, r)
			}
		}
		for i, subject := range subjects {
			whole := ruleSection{origin: spec.lookup("selector"), subject: subject.inNamespace(s.namespace), direction: d, isolates: true, alternative: i}
			s.sections = append(s.sections, splitByLocalPods(whole, rules)...)
		}
	}
}

// parseCalicoSubjects returns the pods that a policy selects. It reports a selector, or an alternative of one, that
// cannot match a pod.
func parseCalicoSubjects(spec field) []podSelector {
	alternatives := parseCalicoSelectors(spec)
	subjects, selector := calicoPods(spec, alternatives), spec.lookup("selector")
	switch {
	case spec.input.Status == NotConvertible:
	case len(subjects) < len(alternatives) && spec.input.namespace == "":
		selector.reject("selects host endpoints; " + hostPolicyProblem)
	case len(subjects) == 0:
		selector.warn(selectsNoPodWarning)
	}
	return subjects
}

// calicoRule is a rule that applies only to those pods of its policy that match one of localPods.
type calicoRule struct {
	parsedRule
	localPods []podSelector
}

// splitByLocalPods returns sections with the rules in their order, starting with the empty section whole. A rule that
// applies to only some of its pods gets separate sections.
func splitByLocalPods(whole ruleSection, rules []calicoRule) []ruleSection {
	out := []ruleSection{whole}
	add := func(subject podSelector, r calicoRule) {
		if last := out[len(out)-1].subject; !last.contains(subject) || !subject.contains(last) {
			next := whole
			next.subject, next.isolates = subject, false
			out = append(out, next)
		}
		out[len(out)-1].rules = append(out[len(out)-1].rules, r.parsedRule)
	}
	for _, r := range rules {
		if slices.ContainsFunc(r.localPods, func(pods podSelector) bool { return pods.contains(whole.subject) }) {
			add(whole.subject, r)
			continue
		}
		for _, pods := range r.localPods {
			add(podSelector{intersect(whole.subject.namespaces, pods.namespaces), intersect(whole.subject.labels, pods.labels)}, r)
		}
	}
	return out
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
		spec.lookup("types").warn("is missing, so both directions are isolated, as in Calico for an object that was not created through its API")
	case len(spec.lookup("egress").items()) == 0:
		return []policy.Direction{policy.Ingress}
	case len(spec.lookup("ingress").items()) == 0:
		return []policy.Direction{policy.Egress}
	}
	return bothDirections()
}

func (p *parser) parseCalicoRule(f field, d policy.Direction) (r calicoRule) {
	switch action := f.lookup("action"); action.scalarText() {
	case "Allow":
		f.omitted = new(bool)
	case "Deny":
		r.Action = policy.Deny
	case "Log":
		action.warn("Log rules are omitted; use kith flows")
		return r
	default:
		action.reject("only Allow, Deny and Log are supported")
	}
	r.origin = f
	unsupported := []string{"notProtocol", "icmp", "notICMP"}
	f.allowOnlyKeys(append(unsupported, "action", "metadata", "protocol", "source", "destination", "ipVersion", "http")...).markUnsupportedKeys(unsupported...)
	if http := f.lookup("http"); http.present() && r.Action == policy.Deny {
		f.markUnsupportedKeys("http")
	} else if http.present() {
		http.widen(Layer7, "Kith cannot filter requests, and can only allow the whole port")
	}
	peer, local := f.lookup("source"), f.lookup("destination")
	if d == policy.Egress {
		peer, local = local, peer
	}
	unsupported = []string{"notSelector", "notPorts", "serviceAccounts"}
	for _, end := range []field{peer, local} {
		if domains := end.lookup("domains"); domains.present() {
			domains.markUnsupported("Calico Enterprise's domains are not converted; write them as kith.network/domain peers")
		}
	}
	known := append(unsupported, "domains", "selector", "namespaceSelector", "nets", "notNets", "services", "ports")
	peer.allowOnlyKeys(known...).markUnsupportedKeys(unsupported...)
	local.allowOnlyKeys(known...).markUnsupportedKeys(append(unsupported, "nets", "notNets", "services")...)
	f.lookup("source").markUnsupportedKeys("ports")
	r.localPods = calicoPods(local, parseCalicoSelectors(local))
	r.Peers, r.AllPeers = p.parseCalicoPeers(peer)
	r.Ports, r.AllPorts = parseCalicoPorts(f)
	if service := peer.lookup("services"); service.present() {
		r.parsedRule = p.calicoServiceRule(r.parsedRule, service, d)
	}
	if version := f.lookup("ipVersion"); version.present() {
		r.parsedRule = restrictToIPVersion(r.parsedRule, version)
	}
	return r
}

func parseCalicoPorts(rule field) (out []policy.Port, all bool) {
	ports := rule.lookup("destination").lookup("ports").items()
	if !rule.lookup("protocol").present() && len(ports) == 0 {
		return nil, true
	}
	protocol := rule.lookup("protocol").required().parseProtocol()
	for _, p := range ports {
		first, last, isRange := strings.Cut(p.scalarText(), ":")
		if !isRange {
			last = first
		}
		out = append(out, p.parsePort(protocol, first, last))
	}
	if len(ports) == 0 {
		out = []policy.Port{{Protocol: protocol, First: 1, Last: math.MaxUint16}}
	}
	return out, false
}

// calicoServiceRule converts a rule whose peer is a Service. As a source, it matches the addresses of the Service's
// endpoints. As a destination, it also limits the ports to theirs. The api-server peer does the same for the Service
// default/kubernetes.
func (p *parser) calicoServiceRule(r parsedRule, ref field, d policy.Direction) parsedRule {
	name, namespace := ref.allowOnlyKeys("name", "namespace").lookup("name").scalarText(), ref.lookup("namespace").scalarText()
	i := slices.IndexFunc(p.services, func(s service) bool { return s.name == name && s.namespace == cmp.Or(namespace, ref.input.namespace) })
	switch {
	case r.Action != policy.Accept || !r.AllPeers || d == policy.Egress && r.origin.lookup("destination").lookup("ports").present():
		ref.markUnsupported("a Service has an equivalent only in an Allow rule, without other conditions on that peer")
	case name == "kubernetes" && namespace == "default":
		if d == policy.Egress && !r.hasTCPPort(apiServicePort) {
			return parsedRule{}
		}
		return r.forAPIServer()
	case i < 0:
		ref.markUnsupported(ref.withVariableHint("the input has no such Service"))
	default:
		ref.warn("selects the pods of the Service in the input, and does not follow changes to it")
		r = r.withPeers([]policy.Peer{p.services[i].backendsFor(ref)})
		if d == policy.Egress {
			otherProtocol := func(port policy.Port) bool { return !r.AllPorts && port.Protocol != r.Ports[0].Protocol }
			r.Ports, r.AllPorts = slices.DeleteFunc(slices.Clone(p.services[i].targetPorts), otherProtocol), false
		}
	}
	return r
}

func restrictToIPVersion(r parsedRule, version field) parsedRule {
	family, known := map[string]netip.Prefix{"4": allNetworks()[0], "6": allNetworks()[1]}[version.scalarText()]
	switch {
	case !known:
		version.reject("must be 4 or 6")
	case r.AllPeers:
		return r.withPeers(ipBlockPeers([]netip.Prefix{family}, nil))
	case r.isForAPIServer || slices.ContainsFunc(r.Peers, policy.Peer.SelectsPods):
		version.markUnsupported("only networks can be limited to an IP family")
	}
	return r.filterPeers(func(p policy.Peer) bool { return p.Block != nil && p.Block.CIDR.Overlaps(family) })
}
