package convert

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// parseCiliumPolicy parses a CiliumNetworkPolicy or a CiliumClusterwideNetworkPolicy, and stores its rules in
// root.input. In Cilium, deny rules take precedence over all allow rules.
func (p *parser) parseCiliumPolicy(root field) {
	s, specs := root.input, root.allowOnlyKeys("apiVersion", "kind", "metadata", "spec", "specs", "status").lookup("specs").items()
	if root.lookup("spec").present() || len(specs) == 0 {
		specs = append(specs, root.lookup("spec"))
	}
	for _, spec := range specs {
		if nodes := spec.lookup("nodeSelector"); nodes.present() {
			nodes.reject(hostPolicyProblem)
			continue
		}
		spec.allowOnlyKeys("endpointSelector", "nodeSelector", "ingress", "ingressDeny", "egress", "egressDeny", "enableDefaultDeny", "description", "labels", "log")
		if log := spec.lookup("log"); len(log.keys()) > 0 {
			log.warn("decides no traffic, and is omitted; kith flows names the policy of each flow")
		}
		at := spec.lookup("endpointSelector").required()
		if slices.ContainsFunc(at.ciliumTerms(), requiresCiliumEndpoint) {
			at.warn(selectsNoPodWarning)
			continue
		}
		subject := parseCiliumPodSelector(at)
		if s.namespace != "" && !subject.includesNamespace(s.namespace) {
			at.reject("a namespaced policy must select its own namespace, which is " + s.namespace)
		}
		for _, d := range bothDirections() {
			section := p.parseCiliumSection(spec, d)
			section.origin = at
			section.subject = subject.inNamespace(s.namespace)
			s.sections = append(s.sections, section)
		}
	}
}

// requiresCiliumEndpoint reports whether t matches only endpoints that do not exist without Cilium: its health
// checkers, and pods whose labels it does not know yet.
func requiresCiliumEndpoint(t labelTerm) bool {
	return (t.key == "reserved:health" || t.key == "reserved:init") && !t.isNegative()
}

func (p *parser) parseCiliumSection(spec field, d policy.Direction) ruleSection {
	var rules []*ciliumRule
	for _, f := range spec.lookup(d.String() + "Deny").items() {
		rules = append(rules, p.parseCiliumRule(f, d, policy.Deny))
	}
	for _, f := range spec.lookup(d.String()).items() {
		f.omitted = new(bool)
		rules = append(rules, p.parseCiliumRule(f, d, policy.Accept))
	}
	isolates := spec.lookup("enableDefaultDeny").allowOnlyKeys("ingress", "egress").lookup(d.String())
	section := ruleSection{direction: d, isolates: valueOr(isolates, len(rules) > 0)}
	if section.isolates && len(rules) == 0 {
		isolates.addFinding(Narrower, "denies all traffic of this direction, although Cilium may ignore it without rules")
	}
	for _, r := range rules {
		p.allowForwardedClients(r, rules)
		section.rules = append(section.rules, r.parsedRule, r.apiServerRule())
	}
	section.rules = slices.DeleteFunc(section.rules, func(r parsedRule) bool { return !r.matchesAnyTraffic() })
	return section
}

// ciliumSpecialLabel matches the labels that only Cilium sets, and the pod labels that Cilium excludes from its
// identities by default.
var ciliumSpecialLabel = regexp.MustCompile(`:|^(io\.cilium\.|io\.kubernetes|kubernetes\.io|k8s\.io|annotation|etcd_node|pod-template-|controller-(uid|revision-hash))|` +
	`(beta|statefulset|apps|topology)\.kubernetes\.io|^batch\.kubernetes\.io/(controller-uid|job-completion-index)`)

const ciliumNamespaceLabel = "io.kubernetes.pod.namespace"

// ciliumTerms parses a Cilium selector, and removes the prefixes that denote Kubernetes labels from its keys.
func (f field) ciliumTerms() []labelTerm {
	terms := f.selectorTerms()
	for i, t := range terms {
		terms[i].key = strings.TrimPrefix(strings.TrimPrefix(t.key, "k8s:"), "any:")
	}
	return terms
}

func parseCiliumPodSelector(f field) podSelector {
	var namespace, pod []labelTerm
	for _, t := range f.ciliumTerms() {
		switch key, ofNamespace := strings.CutPrefix(t.key, "io.cilium.k8s.namespace.labels."); {
		case ofNamespace:
			namespace = append(namespace, labelTerm{key, t.operator, t.values})
		case key == ciliumNamespaceLabel:
			namespace = append(namespace, labelTerm{identity.NameLabel, t.operator, t.values})
		case ciliumSpecialLabel.MatchString(key):
			f.markUnsupported(fmt.Sprintf("Cilium does not treat %q as an ordinary pod label", key))
		default:
			pod = append(pod, t)
		}
	}
	return podSelector{f.buildSelector(namespace), f.buildSelector(pod)}
}

func (p *parser) parseCiliumRule(f field, d policy.Direction, action policy.Action) *ciliumRule {
	r := &ciliumRule{parsedRule: parsedRule{Rule: policy.Rule{Action: action}, origin: f}, direction: d}
	known, selectors := []string{"toPorts", "icmps"}, 0
	kinds := []string{"Endpoints", "CIDR", "CIDRSet", "Entities", "Nodes", "Groups"}
	if d == policy.Egress {
		kinds = append(kinds, "Services", "FQDNs")
	}
	for _, kind := range kinds {
		known = append(known, peerKey(d)+kind)
		list := f.lookup(peerKey(d) + kind)
		if !list.present() {
			continue
		}
		if selectors++; selectors > 1 {
			list.markUnsupported("a rule can have only one kind of peer")
		} else if len(list.items()) == 0 {
			list.markUnsupported("the meaning of an empty list depends on the Cilium version")
		}
		for _, item := range list.items() {
			item = item.withOwnOmittedFlag()
			if peers := p.parseCiliumPeers(r, kind, item); item.notOmitted() {
				r.Peers = append(r.Peers, peers...)
			}
		}
	}
	p.checkOwnNode(r)
	if icmp := f.allowOnlyKeys(known...).lookup("icmps"); len(icmp.items()) > 0 {
		icmp.markUnsupported("only TCP, UDP and SCTP can be selected")
	}
	r.AllPorts = len(f.lookup("toPorts").items()) == 0
	for _, item := range f.lookup("toPorts").items() {
		r.Ports = append(r.Ports, parseCiliumPorts(item.withOwnOmittedFlag())...)
	}
	r.checkDNSServers()
	if r.HasDomainPeer() { // only pods have named ports
		r.Ports = slices.DeleteFunc(r.Ports, isNamedPort)
	}
	// A rule with only ports matches all peers, but an empty rule matches nothing.
	if r.AllPeers || selectors == 0 && !r.AllPorts {
		r.AllPeers, r.Peers = true, nil
	}
	return r
}

func parseCiliumPorts(f field) (out []policy.Port) {
	f.allowOnlyKeys("serverNames", "terminatingTLS", "originatingTLS", "listener", "ports", "rules")
	checkCiliumProxyRules(f)
	if len(f.lookup("ports").items()) == 0 {
		f.markUnsupported("has no ports")
	}
	for _, p := range f.lookup("ports").items() {
		protocols := allProtocols()
		if name := p.allowOnlyKeys("port", "endPort", "protocol").lookup("protocol"); name.scalarText() != "" && !strings.EqualFold(name.scalarText(), "ANY") {
			protocols = []identity.Protocol{name.parseProtocol()}
		}
		first := strings.ToLower(cmp.Or(p.lookup("port").scalarText(), "0"))
		last := cmp.Or(strings.TrimLeft(p.lookup("endPort").scalarText(), "0"), first)
		if first == "0" && last == "0" {
			if first, last = "1", "65535"; len(protocols) > 1 {
				p.markUnsupported("port 0 needs a specific protocol")
			}
		}
		for _, protocol := range protocols {
			out = append(out, p.parsePort(protocol, first, last))
		}
	}
	if !f.notOmitted() {
		return nil
	}
	return out
}

// checkCiliumProxyRules reports the parts of an item of toPorts that need Cilium's proxies.
func checkCiliumProxyRules(f field) {
	// These fields change the traffic, so the peer may not understand it without them.
	f.markUnsupportedKeys("terminatingTLS", "originatingTLS", "listener")
	if names := f.lookup("serverNames"); len(names.items()) > 0 {
		names.widen(Layer7, "Kith cannot filter TLS server names, and can only allow the whole port")
	}
	rules := f.lookup("rules").allowOnlyKeys("dns", "http", "kafka", "l7", "l7proto")
	matchesAllNames := func(f field) bool {
		return matchAllPattern.MatchString(f.allowOnlyKeys("matchName", "matchPattern").lookup("matchPattern").scalarText())
	}
	for _, key := range rules.keys() {
		switch value := rules.lookup(key); {
		case key != "dns":
			value.widen(Layer7, "Kith cannot filter requests, and can only allow the whole port")
		case !slices.ContainsFunc(value.items(), matchesAllNames):
			value.widen(DNSNames, "Kith cannot filter DNS queries, and can only allow all names")
		}
	}
}
