package convert

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/reservedkeys"
	"github.com/kithnet/kith/policy"
)

// labelTerm is one requirement of a label selector. Its key may still be in another plugin's syntax.
type labelTerm struct {
	key      string
	operator selection.Operator // In, NotIn, Exists or DoesNotExist
	values   []string
}

// selectorTerms parses f as a Kubernetes label selector.
func (f field) selectorTerms() (out []labelTerm) {
	equal := f.allowOnlyKeys("matchLabels", "matchExpressions").lookup("matchLabels")
	for _, key := range equal.keys() {
		value := equal.lookup(key)
		if !value.present() {
			value.markUnsupported(`has no value, so kubectl drops it and the selector matches more: remove it, or write "" for an empty value`)
		}
		out = append(out, labelTerm{key, selection.In, []string{value.scalarText()}})
	}
	operators := map[string]selection.Operator{"In": selection.In, "NotIn": selection.NotIn, "Exists": selection.Exists, "DoesNotExist": selection.DoesNotExist}
	for _, e := range f.lookup("matchExpressions").items() {
		e.allowOnlyKeys("key", "operator", "values")
		out = append(out, labelTerm{e.lookup("key").scalarText(), operators[e.lookup("operator").scalarText()], e.lookup("values").scalarTexts()})
	}
	return out
}

// allTermsMatch reports whether a set of labels satisfies all terms.
func allTermsMatch(terms []labelTerm, set labels.Set) bool {
	return !slices.ContainsFunc(terms, func(t labelTerm) bool {
		value, exists := set[t.key]
		return t.operator == "" || t.isNegative() == (exists && (len(t.values) == 0 || slices.Contains(t.values, value)))
	})
}

func (f field) buildSelector(terms []labelTerm) labels.Selector {
	var all []labels.Requirement
	for _, t := range terms {
		switch r, err := labels.NewRequirement(t.key, t.operator, t.values); {
		case err != nil:
			f.markUnsupported(f.withVariableHint(fmt.Sprintf("the requirement on %q is not a valid Kubernetes label selector", t.key)))
		case usesReservedKey(*r):
			f.markUnsupported(fmt.Sprintf("Kith does not treat %q as a label", t.key))
		default:
			all = append(all, *r)
		}
	}
	return labels.NewSelector().Add(all...)
}

func usesReservedKey(r labels.Requirement) bool { return reservedkeys.IsReserved(r.Key()) }

func requirements(s labels.Selector) labels.Requirements {
	all, _ := s.Requirements()
	return all
}

// podSelector selects pods by their own labels and by their namespace's labels.
type podSelector struct{ namespaces, labels labels.Selector }

func allPods() podSelector { return podSelector{labels.Everything(), labels.Everything()} }

func (p podSelector) peer() policy.Peer { return policy.Peer{Namespaces: p.namespaces, Pods: p.labels} }

// peerInOwnNamespace returns a peer for the pods in a policy's namespace, or in all namespaces if that is empty. In a
// NetworkPolicy, the peer does not name the namespace, so it stays correct if the policy is applied to another one.
func (p podSelector) peerInOwnNamespace(namespace string) policy.Peer {
	peer := p.inNamespace(namespace).peer()
	peer.OwnNamespace = namespace != ""
	return peer
}

// inNamespace restricts the selector to a namespace. An empty namespace leaves it unchanged.
func (p podSelector) inNamespace(namespace string) podSelector {
	if namespace != "" {
		p.namespaces = intersect(p.namespaces, labels.SelectorFromValidatedSet(labels.Set{identity.NameLabel: namespace}))
	}
	return p
}

// usesOnlyNamespaceName reports whether the namespace selector depends on no label other than the namespace's name.
func (p podSelector) usesOnlyNamespaceName() bool {
	return !slices.ContainsFunc(requirements(p.namespaces), func(r labels.Requirement) bool { return r.Key() != identity.NameLabel })
}

// isWholeNamespacesByName reports whether p selects all pods of some namespaces, and depends only on their names.
func (p podSelector) isWholeNamespacesByName() bool {
	return p.labels.Empty() && p.usesOnlyNamespaceName()
}

// includesNamespace reports whether p is certain to select the named namespace, whatever labels that namespace has.
func (p podSelector) includesNamespace(namespace string) bool {
	return p.usesOnlyNamespaceName() && p.namespaces.Matches(labels.Set{identity.NameLabel: namespace})
}

// fixedNamespaces returns the selected namespaces and true, if the selector limits them to a fixed list of names.
func (p podSelector) fixedNamespaces() ([]string, bool) {
	for _, r := range requirements(p.namespaces) {
		if p.usesOnlyNamespaceName() && (r.Operator() == selection.In || r.Operator() == selection.Equals) {
			return slices.DeleteFunc(r.Values().List(), func(name string) bool { return !p.includesNamespace(name) }), true
		}
	}
	return nil, false
}

func parseNetworks(items ...field) (out []netip.Prefix) {
	for _, f := range items {
		if p, err := ParseNetwork(f.scalarText()); err != nil {
			f.markUnsupported(f.withVariableHint(err.Error()))
		} else {
			out = append(out, p)
		}
	}
	return out
}

// isInside reports whether one of ranges contains all of cidr.
func isInside(cidr netip.Prefix, ranges []netip.Prefix) bool {
	return slices.ContainsFunc(ranges, func(r netip.Prefix) bool { return r.Overlaps(cidr) && r.Bits() <= cidr.Bits() })
}

func allNetworks() []netip.Prefix {
	return []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
}

func linkLocalNetworks() []netip.Prefix {
	return []netip.Prefix{netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("fe80::/10")}
}

// ipBlockPeers returns an ipBlock peer for each of cidrs, minus the networks in except.
func ipBlockPeers(cidrs, except []netip.Prefix) (out []policy.Peer) {
	for _, cidr := range cidrs {
		holes := slices.DeleteFunc(slices.Clone(except), func(e netip.Prefix) bool { return !e.Overlaps(cidr) })
		if !isInside(cidr, holes) {
			out = append(out, policy.Peer{Block: &policy.IPBlock{CIDR: cidr, Except: holes}})
		}
	}
	return out
}

// expandExcepts splits ipBlock peers into smaller CIDRs until none needs an except list, which a ClusterNetworkPolicy
// does not support.
func expandExcepts(peers []policy.Peer) (out []policy.Peer) {
	for _, p := range peers {
		if p.Block == nil || len(p.Block.Except) == 0 {
			out = append(out, p)
			continue
		}
		lower, bits := p.Block.CIDR.Addr(), p.Block.CIDR.Bits()
		octets := lower.AsSlice()
		octets[bits/8] |= 0x80 >> (bits % 8)
		upper, _ := netip.AddrFromSlice(octets)
		out = append(out, expandExcepts(ipBlockPeers([]netip.Prefix{netip.PrefixFrom(lower, bits+1), netip.PrefixFrom(upper, bits+1)}, p.Block.Except))...)
	}
	return out
}

func allProtocols() []identity.Protocol {
	return []identity.Protocol{identity.TCP, identity.UDP, identity.SCTP}
}

func (f field) parseProtocol() identity.Protocol {
	for _, p := range allProtocols() {
		if strings.EqualFold(f.scalarText(), p.String()) || f.scalarText() == strconv.Itoa(int(p)) {
			return p
		}
	}
	f.markUnsupported(f.withVariableHint("only TCP, UDP and SCTP can be selected"))
	return identity.TCP
}

// parsePort returns the range of ports from first to last, or a named port if both are the same name.
func (f field) parsePort(protocol identity.Protocol, first, last string) policy.Port {
	if first == last && strings.Trim(first, "0123456789") != "" {
		if len(validation.IsValidPortName(first)) > 0 {
			f.markUnsupported(f.withVariableHint(fmt.Sprintf("%q is not a port number or name", first)))
		}
		return policy.Port{Protocol: protocol, Name: first}
	}
	low, lowErr := strconv.ParseUint(first, 10, 16)
	high, highErr := strconv.ParseUint(last, 10, 16)
	if lowErr != nil || highErr != nil || first[0] == '0' || low > high {
		f.reject(f.withVariableHint("ports must be from 1 to 65535, in ascending order"))
	}
	return policy.Port{Protocol: protocol, First: uint16(low), Last: uint16(high)}
}

func bothDirections() []policy.Direction { return []policy.Direction{policy.Ingress, policy.Egress} }

// peerKey returns the prefix of the names of peer fields in Cilium and Kubernetes policies: "from" for ingress and "to"
// for egress.
func peerKey(d policy.Direction) string {
	return [...]string{policy.Ingress: "from", policy.Egress: "to"}[d]
}

// matchesAnyTraffic reports whether the rule was not omitted, and has at least one peer and one port.
func (r parsedRule) matchesAnyTraffic() bool {
	return r.origin.notOmitted() && (r.AllPeers || len(r.Peers) > 0 || r.isForAPIServer) && (r.AllPorts || len(r.Ports) > 0)
}

func isNamedPort(p policy.Port) bool { return p.Name != "" }

func (r parsedRule) hasTCPPort(number uint16) bool {
	return r.coversPortsOf(parsedRule{Rule: policy.Rule{Ports: []policy.Port{{Protocol: identity.TCP, First: number, Last: number}}}})
}

// filterPeers returns a copy of the rule with only the listed peers for which keep returns true.
func (r parsedRule) filterPeers(keep func(policy.Peer) bool) parsedRule {
	return r.withPeers(slices.DeleteFunc(slices.Clone(r.Peers), func(p policy.Peer) bool { return !keep(p) }))
}

// withPeers returns a copy of the rule that matches only the given peers.
func (r parsedRule) withPeers(peers []policy.Peer) parsedRule {
	r.AllPeers, r.Peers = false, peers
	r.isForAPIServer = false
	return r
}

// forAPIServer returns a copy of the rule that matches only the API server.
func (r parsedRule) forAPIServer() parsedRule {
	r = r.withPeers(nil)
	r.isForAPIServer = true
	return r
}
