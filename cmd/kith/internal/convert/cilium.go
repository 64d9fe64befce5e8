package convert

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// parseCiliumPolicy parses a CiliumNetworkPolicy or a CiliumClusterwideNetworkPolicy, and stores its rules in
// root.input. In Cilium, deny rules take precedence over all allow rules.
func (o Options) parseCiliumPolicy(root field) {
	s, specs := root.input, root.allowOnlyKeys("apiVersion", "kind", "metadata", "spec", "specs", "status").lookup("specs").items()
	if root.lookup("spec").present() || len(specs) == 0 {
		specs = append(specs, root.lookup("spec"))
	}
	for _, spec := range specs {
		spec.allowOnlyKeys("endpointSelector", "ingress", "ingressDeny", "egress", "egressDeny", "enableDefaultDeny", "description", "labels")
		at := spec.lookup("endpointSelector").required()
		subject := parseCiliumPodSelector(at)
		if s.namespace != "" && !subject.includesNamespace(s.namespace) {
			at.reject("a namespaced policy must select its own namespace")
		}
		for _, d := range bothDirections() {
			part := ruleSection{origin: at, subject: subject.inNamespace(s.namespace), direction: d}
			for _, f := range spec.lookup(d.String() + "Deny").items() {
				part.rules = append(part.rules, o.parseCiliumRule(f, d, policy.Deny))
			}
			for _, f := range spec.lookup(d.String()).items() {
				f.omitted = new(bool)
				part.rules = append(part.rules, o.parseCiliumRule(f, d, policy.Accept))
			}
			isolates := spec.lookup("enableDefaultDeny").allowOnlyKeys("ingress", "egress").lookup(d.String())
			if part.isolates = valueOr(isolates, len(part.rules) > 0); part.isolates && len(part.rules) == 0 {
				isolates.addFinding(Narrower, "denies all traffic of this direction, although Cilium may ignore it without rules")
			}
			part.rules = slices.DeleteFunc(part.rules, func(r parsedRule) bool { return !r.matchesAnyTraffic() })
			s.sections = append(s.sections, part)
		}
	}
}

// ciliumSpecialLabel matches the labels that only Cilium sets, and the pod labels that Cilium excludes from its
// identities by default.
var ciliumSpecialLabel = regexp.MustCompile(`:|^(io\.cilium\.|io\.kubernetes|kubernetes\.io|k8s\.io|annotation|etcd_node|pod-template-|controller-(uid|revision-hash))|` +
	`(beta|statefulset|apps|topology)\.kubernetes\.io|^batch\.kubernetes\.io/(controller-uid|job-completion-index)`)

func parseCiliumPodSelector(f field) podSelector {
	var namespace, pod []labelTerm
	for _, t := range f.selectorTerms() {
		t.key = strings.TrimPrefix(strings.TrimPrefix(t.key, "k8s:"), "any:")
		switch key, ofNamespace := strings.CutPrefix(t.key, "io.cilium.k8s.namespace.labels."); {
		case ofNamespace:
			namespace = append(namespace, labelTerm{key, t.operator, t.values})
		case key == "io.kubernetes.pod.namespace":
			namespace = append(namespace, labelTerm{identity.NameLabel, t.operator, t.values})
		case ciliumSpecialLabel.MatchString(key):
			f.markUnsupported(fmt.Sprintf("Cilium does not treat %q as an ordinary pod label", key))
		default:
			pod = append(pod, t)
		}
	}
	return podSelector{f.buildSelector(namespace), f.buildSelector(pod)}
}

func (o Options) parseCiliumRule(f field, d policy.Direction, action policy.Action) parsedRule {
	r, known, selectors := parsedRule{policy.Rule{Action: action}, f}, []string{"toPorts", "icmps"}, 0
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
			if item = item.withOwnOmittedFlag(); kind == "Entities" && item.scalarText() == "all" {
				r.AllPeers = true
			} else if peers := o.parseCiliumPeers(kind, item); item.notOmitted() {
				r.Peers = append(r.Peers, peers...)
			}
		}
	}
	f.allowOnlyKeys(known...).markUnsupportedKeys("icmps")
	r.AllPorts = len(f.lookup("toPorts").items()) == 0
	for _, item := range f.lookup("toPorts").items() {
		r.Ports = append(r.Ports, parseCiliumPorts(item.withOwnOmittedFlag())...)
	}
	// A rule with only ports matches all peers, but an empty rule matches nothing.
	if r.AllPeers || selectors == 0 && !r.AllPorts {
		r.AllPeers, r.Peers = true, nil
	}
	return r
}

func (o Options) parseCiliumPeers(kind string, f field) []policy.Peer {
	switch kind {
	case "Endpoints":
		p := parseCiliumPodSelector(f)
		if p.namespaces.Empty() {
			p = p.inNamespace(f.input.namespace)
		}
		return []policy.Peer{p.peer()}
	case "CIDR":
		return o.externalPeers(f, parseNetworks(f), nil)
	case "CIDRSet":
		if f.allowOnlyKeys("cidr", "except", "cidrGroupRef", "cidrGroupSelector").markUnsupportedKeys("cidrGroupRef", "cidrGroupSelector"); !f.notOmitted() {
			return nil
		}
		return o.externalPeers(f, parseNetworks(f.lookup("cidr")), parseNetworks(f.lookup("except").items()...))
	case "Entities":
		return o.entityPeers(f)
	case "FQDNs":
		return o.fqdnPeers(f)
	}
	f.markUnsupported("has no equivalent")
	return nil
}

// externalPeers returns ipBlock peers for cidrs, minus the networks in except and minus the cluster's pod and node
// ranges. Unlike an ipBlock, a Cilium CIDR rule does not match pods or nodes.
func (o Options) externalPeers(f field, cidrs, except []netip.Prefix) []policy.Peer {
	if len(o.Pods) == 0 || len(o.Nodes) == 0 {
		f.markUnsupported("needs --pod-cidr and --node-cidr, because an ipBlock also matches pods and nodes")
	}
	return ipBlockPeers(cidrs, slices.Concat(except, o.Pods, o.Nodes))
}

func (o Options) entityPeers(f field) []policy.Peer {
	given := func(cidrs []netip.Prefix, flag string) []policy.Peer {
		if len(cidrs) == 0 {
			f.withOwnOmittedFlag().markUnsupported("needs " + flag)
		} else if strings.Contains(f.path, "fromEntities") {
			f.addFinding(Exact, "warning: NodePort and LoadBalancer clients can also arrive from a node's IP (SNAT)")
		}
		return ipBlockPeers(cidrs, o.Pods)
	}
	switch name := f.scalarText(); {
	case name == "world":
		return o.externalPeers(f, allNetworks(), nil)
	case name == "world-ipv4":
		return o.externalPeers(f, allNetworks()[:1], nil)
	case name == "world-ipv6":
		return o.externalPeers(f, allNetworks()[1:], nil)
	case name == "kube-apiserver":
		return given(o.APIServers, "--api-server")
	case name == "cluster":
		return slices.Concat(given(o.Nodes, "--node-cidr"), given(o.APIServers, "--api-server"), []policy.Peer{allPods().peer()})
	case name == "remote-node":
		if f.omitted == nil {
			f.addFinding(Narrower, "also denies the pod's own node")
		}
		return given(o.Nodes, "--node-cidr")
	// An allow rule for "host" needs no peer, because a NetworkPolicy always allows traffic with the pod's own node.
	case name == "host" && f.omitted != nil:
		if f.input.namespace == "" && strings.Contains(f.path, "toEntities") {
			f.addFinding(Narrower, "a cluster-wide default deny also applies to the pod's own node")
		}
	default:
		f.markUnsupported(fmt.Sprintf("the entity %q has no equivalent", name))
	}
	return nil
}

func (o Options) fqdnPeers(selector field) []policy.Peer {
	key, f := selector.oneOf("matchName", "matchPattern")
	name, subdomains := strings.CutPrefix(f.scalarText(), "**.")
	switch {
	case strings.Contains(name, "*") || subdomains && key == "matchName":
		f.markUnsupported("the only equivalent wildcard is a leading **., which matches subdomains at any depth")
	case !o.AdminAccept:
		f.markUnsupported("domain names need an Admin-tier Accept rule, which overrides NetworkPolicies (permit it with --admin-accept)")
	default:
		f.addFinding(Exact, "warning: becomes an Admin-tier Accept rule, which overrides NetworkPolicies and the Baseline tier, even if the name resolves to a cluster IP")
	}
	if subdomains {
		name = "*." + name
	}
	return []policy.Peer{{Domains: []policy.Domain{policy.MakeDomain(name)}}}
}

func parseCiliumPorts(f field) (out []policy.Port) {
	proxied := []string{"serverNames", "terminatingTLS", "originatingTLS", "listener"}
	f.allowOnlyKeys(append(proxied, "ports", "rules")...).markUnsupportedKeys(proxied...)
	rules := f.lookup("rules").allowOnlyKeys("dns", "http", "kafka", "l7", "l7proto")
	anyName := slices.ContainsFunc(rules.lookup("dns").items(), func(f field) bool {
		return f.allowOnlyKeys("matchName", "matchPattern").lookup("matchPattern").scalarText() == "*"
	})
	if n := len(rules.keys()); n > 1 || n == 1 && !anyName {
		rules.markUnsupported("layer 7 rules have no equivalent")
	}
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
