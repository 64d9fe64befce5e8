package convert

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
)

// ciliumRule is a Cilium rule being parsed. Some of its peers can be converted only when its other peers and its ports
// are known.
type ciliumRule struct {
	parsedRule
	direction                      policy.Direction
	includesNodes, includesOwnNode bool
	// These fields are the rule's peers, if any, that name the API server, the whole cluster (which includes the API
	// server), and all external clients.
	apiServerField, clusterField, worldField field
}

func (p *parser) parseCiliumPeers(r *ciliumRule, kind string, f field) []policy.Peer {
	switch kind {
	case "Endpoints":
		return p.endpointPeers(r, f)
	case "CIDR":
		return p.externalPeers(r, f, parseNetworks(f), nil)
	case "CIDRSet":
		return p.externalPeers(r, f, p.cidrSetNetworks(f), parseNetworks(f.lookup("except").items()...))
	case "Entities":
		return p.entityPeers(r, f, f.scalarText())
	case "FQDNs":
		return p.fqdnPeers(r, f)
	case "Services":
		return p.servicePeers(r, f)
	}
	f.markUnsupported("has no equivalent")
	return nil
}

func (p *parser) endpointPeers(r *ciliumRule, f field) []policy.Peer {
	terms := f.ciliumTerms()
	if len(terms) == 1 && !terms[0].isNegative() && strings.Join(terms[0].values, "") == "" {
		if entity, reserved := strings.CutPrefix(terms[0].key, "reserved:"); reserved && entity != "all" && entity != "cluster" {
			return p.entityPeers(r, f, entity)
		}
	}
	pods := parseCiliumPodSelector(f)
	if pods.namespaces.Empty() {
		return []policy.Peer{pods.peerInOwnNamespace(f.input.namespace)}
	}
	// Cilium limits a selector to pods by adding a term on the namespace, unless the selector has one already. Since
	// 1.19, it also adds a term on the cluster's name. See getEndpointSelector in pkg/k8s/apis/cilium.io/utils.
	keptAsWritten := f.input.namespace != "" || slices.ContainsFunc(terms, func(t labelTerm) bool { return t.key == ciliumNamespaceLabel })
	if !keptAsWritten || slices.ContainsFunc(terms, func(t labelTerm) bool { return !t.isNegative() }) {
		return []policy.Peer{pods.peer()}
	}
	reason := "has only negative terms, so it also matches nodes and external hosts before Cilium 1.19 or without policy-default-local-cluster " +
		"(to match only pods, add the term " + ciliumNamespaceLabel + " Exists)"
	switch {
	case r.Action == policy.Accept:
		f.addFinding(Narrower, reason+"; only pods are allowed")
		return []policy.Peer{pods.peer()}
	case len(p.Pods) == 0:
		f.markUnsupported(reason + ", and denying those needs --pod-cidr")
	default:
		f.addFinding(Narrower, reason+"; these are denied too")
	}
	return append(ipBlockPeers(allNetworks(), p.Pods), pods.peer())
}

// cidrSetNetworks returns the networks of an item of toCIDRSet or fromCIDRSet, without applying its exceptions.
func (p *parser) cidrSetNetworks(f field) (out []netip.Prefix) {
	f.allowOnlyKeys("cidr", "except", "cidrGroupRef", "cidrGroupSelector")
	cidr, name, selector := f.lookup("cidr"), f.lookup("cidrGroupRef"), f.lookup("cidrGroupSelector")
	given := slices.DeleteFunc([]field{cidr, name, selector}, func(f field) bool { return !f.present() })
	if len(given) != 1 {
		f.reject("must have exactly one of cidr, cidrGroupRef, cidrGroupSelector")
		return nil
	}
	if cidr.present() {
		return parseNetworks(cidr)
	}
	terms := selector.selectorTerms()
	if selector.present() && (len(terms) == 0 || slices.ContainsFunc(terms, labelTerm.isNegative)) {
		selector.markUnsupported("must require a label, and have no negative terms")
		return nil
	}
	found := false
	for _, group := range p.addressSets {
		if group.isCIDRGroup() && (group.name == name.scalarText() || selector.present() && allTermsMatch(terms, group.labels)) {
			found, out = true, append(out, group.networksFor(f)...)
		}
	}
	if !found {
		given[0].markUnsupported("the input has no such CiliumCIDRGroup")
	}
	return out
}

// externalPeers returns ipBlock peers for cidrs, minus the networks in except and minus the cluster's pod and node
// ranges. Unlike an ipBlock, a Cilium CIDR rule does not match pods or nodes.
func (p *parser) externalPeers(r *ciliumRule, f field, cidrs, except []netip.Prefix) (out []policy.Peer) {
	if len(p.Pods) == 0 || len(p.Nodes) == 0 {
		f.markUnsupported("needs --pod-cidr and --node-cidr, because an ipBlock also matches pods and nodes")
		return nil
	}
	for _, cidr := range cidrs {
		excluded := slices.Concat(except, p.Pods, p.Nodes)
		switch insideNodes := fmt.Sprintf("%s is inside --node-cidr", cidr); {
		case !hasFamilyOf(p.Pods, cidr):
			p.addNote(fmt.Sprintf("--pod-cidr and --node-cidr have no %[1]s range, so the %[1]s CIDRs in the output would also match pods and nodes that have %[1]s addresses", phrase.Family(cidr.Addr())))
		case isInside(cidr, p.Pods):
			f.warn(fmt.Sprintf("%s is inside --pod-cidr, and is omitted, because Cilium's CIDR rules do not match pods", cidr))
		case !isInside(cidr, p.Nodes):
			if slices.ContainsFunc(p.Nodes, func(nodes netip.Prefix) bool { return !nodes.IsSingleIP() && nodes.Overlaps(cidr) }) {
				p.addNote("every address in --node-cidr is taken for a node, and is excluded from Cilium's CIDR rules; if other hosts share the range, list the nodes' IPs instead")
			}
		case r.Action == policy.Deny:
			f.addFinding(Narrower, insideNodes+", and is denied even for nodes, which Cilium's CIDR rules do not match")
			excluded = slices.Concat(except, p.Pods)
		case cidr.IsSingleIP() && slices.Contains(p.Nodes, cidr):
			f.warn(insideNodes + ", and is omitted, because Cilium's CIDR rules do not match nodes")
		default:
			f.addFinding(Narrower, insideNodes+", and is omitted; if it is not a node, list only the nodes' IPs in that flag")
		}
		peers := ipBlockPeers([]netip.Prefix{cidr}, excluded)
		switch out = append(out, peers...); {
		case !f.notOmitted():
		case cidr.Bits() == 0:
			r.worldField = f
		case len(peers) > 0 && r.direction == policy.Ingress && r.Action == policy.Accept:
			f.warn("NodePort and LoadBalancer clients match only with externalTrafficPolicy: Local, because kube-proxy otherwise replaces their IPs")
		}
	}
	return out
}

// allowForwardedClients handles an ingress rule that allows all external clients. In Cilium's default tunnel mode, a
// client that another node forwards keeps the identity "world". In Kith, it has that node's IP.
func (p *parser) allowForwardedClients(r *ciliumRule, section []*ciliumRule) {
	allowsNodes := func(q *ciliumRule) bool {
		return q.Action == policy.Accept && q.matchesAnyTraffic() && (q.includesNodes || q.AllPeers) && q.coversPortsOf(r.parsedRule)
	}
	if !r.worldField.present() || r.direction != policy.Ingress || r.Action != policy.Accept || !r.matchesAnyTraffic() || slices.ContainsFunc(section, allowsNodes) {
		return
	}
	const reason = "NodePort and LoadBalancer clients that another node forwards have its IP, which externalTrafficPolicy: Local avoids; " +
		"they can only be allowed along with all nodes"
	if r.worldField.widen(ForwardedClients, reason) {
		r.Peers = append(r.Peers, ipBlockPeers(p.Nodes, p.Pods)...)
	}
}

func (p *parser) entityPeers(r *ciliumRule, f field, entity string) []policy.Peer {
	switch entity {
	case "all":
		r.AllPeers = true
	case "world":
		return p.externalPeers(r, f, allNetworks(), nil)
	case "world-ipv4":
		return p.externalPeers(r, f, allNetworks()[:1], nil)
	case "world-ipv6":
		return p.externalPeers(r, f, allNetworks()[1:], nil)
	case "kube-apiserver":
		r.apiServerField = f
		return p.apiServerPeers(r, f)
	case "cluster":
		r.clusterField, r.includesOwnNode = f, true
		return slices.Concat(p.nodePeers(r, f), p.apiServerPeers(r, f), []policy.Peer{allPods().peer()})
	case "remote-node":
		return p.nodePeers(r, f)
	case "host":
		r.includesOwnNode = true
	case "ingress":
		if len(p.IngressPods) == 0 {
			f.markUnsupported("needs --ingress-pods, because another ingress controller must replace Cilium's")
		}
		return p.IngressPods
	case "health", "init", "none":
		f.warn(fmt.Sprintf("the entity %q matches nothing without Cilium, and is omitted", entity))
	default:
		f.markUnsupported(fmt.Sprintf("the entity %q has no equivalent", entity))
	}
	return nil
}

const forwardedClientsWarning = "NodePort and LoadBalancer clients can also arrive from a node's IP (SNAT)"

func (p *parser) nodePeers(r *ciliumRule, f field) []policy.Peer {
	if len(p.Nodes) == 0 {
		f.withOwnOmittedFlag().markUnsupported("needs --node-cidr")
		return nil
	}
	if r.includesNodes = true; r.direction == policy.Ingress && r.Action == policy.Accept {
		f.warn(forwardedClientsWarning)
	}
	return ipBlockPeers(p.Nodes, p.Pods)
}

// checkOwnNode reports a rule that distinguishes the pod's own node from the others, which Kith cannot do. Ingress from
// the own node needs no rule.
func (p *parser) checkOwnNode(r *ciliumRule) {
	const reason = `the entities "host" and "remote-node" can be allowed at egress only together`
	switch {
	case r.AllPeers || r.includesNodes == r.includesOwnNode:
	case r.Action == policy.Deny && r.includesNodes:
		r.origin.addFinding(Narrower, "also denies the pod's own node")
	case r.Action == policy.Deny:
		r.origin.markUnsupported(`the entity "host" can be denied only together with "remote-node"`)
	case r.direction == policy.Ingress:
	case len(p.Nodes) == 0:
		r.origin.addFinding(Narrower, "the pod's own node can be allowed only with --node-cidr")
	case !r.origin.withOwnOmittedFlag().widen(AllNodes, reason):
		isNodes := func(peer policy.Peer) bool { return peer.Block != nil && slices.Contains(p.Nodes, peer.Block.CIDR) }
		r.Peers, r.includesNodes = slices.DeleteFunc(r.Peers, isNodes), false
	case r.includesOwnNode:
		r.Peers = append(r.Peers, p.nodePeers(r, r.origin)...)
	}
}

// apiServerPeers returns the API server's addresses, if the user gave them. Otherwise apiServerRule converts the peer.
func (p *parser) apiServerPeers(r *ciliumRule, f field) []policy.Peer {
	if r.direction == policy.Ingress && r.Action == policy.Accept {
		f.warn(forwardedClientsWarning)
	}
	if len(p.APIServers) > 0 {
		r.apiServerField, r.clusterField = field{}, field{}
	} else if r.Action == policy.Deny {
		f.markUnsupported("needs --api-server, because only addresses can be denied")
	}
	return ipBlockPeers(p.APIServers, p.Pods)
}

// The usual ports of the API server.
const (
	apiServicePort  = 443
	apiEndpointPort = 6443
)

// apiServerRule returns the part of r that allows the API server, or a rule that matches nothing. Cilium's entity
// matches every port of the API server's hosts. At egress, Kith's peer matches only the port on which the API server
// listens, and takes 443 to mean that port.
func (r *ciliumRule) apiServerRule() parsedRule {
	out, named := r.forAPIServer(), r.apiServerField
	if r.AllPeers || !named.present() && !r.clusterField.present() || !out.matchesAnyTraffic() {
		return parsedRule{}
	}
	if r.direction == policy.Ingress {
		return out
	}
	out.Ports = slices.DeleteFunc(slices.Clone(out.Ports), func(p policy.Port) bool { return p.Protocol != identity.TCP || p.Name != "" })
	onlyServicePort := out.hasTCPPort(apiServicePort) && !out.hasTCPPort(apiEndpointPort)
	isOtherPort := func(p policy.Port) bool {
		return p.First != p.Last || p.First != apiServicePort && p.First != apiEndpointPort
	}
	switch {
	case !named.present() && onlyServicePort:
		r.clusterField.warn("includes the API server only if it runs on a node, or with --api-server")
		return parsedRule{}
	case !named.present() && !out.hasTCPPort(apiEndpointPort):
		return parsedRule{}
	case onlyServicePort && !named.widen(APIServerPort, "without --api-server, port 443 can only be allowed as the API server's actual port, which may differ"):
		return parsedRule{}
	case r.includesNodes || !named.present():
	case r.AllPorts:
		named.warn("allows only the API server's port; other ports of its hosts need --api-server")
	case slices.ContainsFunc(r.Ports, isOtherPort):
		named.addFinding(Narrower, "allows only the API server's port; other ports of its hosts need --api-server")
	}
	return out
}

// servicePeers converts an item of toServices. Cilium replaces a Service with its pod selector, and ignores its ports.
func (p *parser) servicePeers(r *ciliumRule, f field) (out []policy.Peer) {
	key, ref := f.oneOf("k8sService", "k8sServiceSelector")
	ref.allowOnlyKeys("namespace", map[string]string{"k8sService": "serviceName", "k8sServiceSelector": "selector"}[key])
	namespace, name, terms := ref.lookup("namespace").scalarText(), ref.lookup("serviceName").scalarText(), ref.lookup("selector").ciliumTerms()
	switch {
	case r.Action == policy.Deny:
		f.markUnsupported("has no equivalent")
		return nil
	case name == "kubernetes" && (namespace == "default" || namespace == ""):
		return p.entityPeers(r, f, "kube-apiserver")
	}
	for _, s := range p.services {
		if (namespace == "" || namespace == s.namespace) && (s.name == name || key == "k8sServiceSelector" && allTermsMatch(terms, s.labels)) {
			out = append(out, s.backendsFor(f))
		}
	}
	if len(out) == 0 {
		f.markUnsupported(f.withVariableHint("the input has no such Service"))
	} else if f.notOmitted() {
		f.warn("selects the pods of the Services in the input, as Cilium 1.17 and later do, and does not follow changes to them")
	}
	return out
}

func (t labelTerm) isNegative() bool {
	return t.operator == selection.NotIn || t.operator == selection.DoesNotExist
}
