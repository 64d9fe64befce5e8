package lint

import (
	"fmt"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// checkVoidRules finds the rules of a NetworkPolicy that name their peers, although a wider rule allows other peers too.
func (l *linter) checkVoidRules(p policy.Policy) {
	if p.Tier != policy.NetworkPolicy {
		return
	}
	subjects, rules := l.selected(p), slices.Collect(eachRule(p))
	for i, r := range rules {
		if !slices.ContainsFunc(r.Peers, isSpecific) || l.isSplit(r) {
			continue
		}
		f := Finding{Code: VoidRule, Location: l.locate(p, r.field), key: fmt.Sprint(r.direction, r.Peers)}
		isOtherHalf := func(other rule) bool { return l.isOtherHalf(r, other) }
		if halves := where(rules[max(i-1, 0):min(i+2, len(rules))], isOtherHalf); halves != nil {
			f.Message = fmt.Sprintf("has peers without ports in %s, and ports without peers in %s, which allows everyone on %s", r.field, halves[0].field, portText(halves[0].Ports[0]))
			f.Advice = "remove the dash between the two if they are meant as one rule"
			l.add(f)
		} else if wider, found := l.widerRuleForAll(r, subjects); found {
			source := l.locate(wider.policy, wider.field)
			f.Message = fmt.Sprintf("restricts nothing with %s, because %s of %s allows %s", r.field, wider.field, source.Object, wider.describePeers())
			f.Advice = "policies only add up, so narrow or remove the wider rule if only the named peers should connect"
			f.cause = fmt.Sprint(f.Code, source.Object, wider.field)
			l.add(f, source.Object)
		}
	}
}

// isSpecific reports whether a peer names particular pods, namespaces or IPs.
func isSpecific(peer policy.Peer) bool {
	return isNamed(peer) || peer.Block != nil && peer.Block.CIDR.Bits() > 0
}

// isSplit reports whether checkSplitPeers explains why a rule is too wide.
func (l *linter) isSplit(r rule) bool {
	for i := range r.Peers {
		if l.signOfSplit(r, i) != "" {
			return true
		}
	}
	return false
}

// isOtherHalf reports whether a rule with only ports seems to belong to r, which has only peers. Many egress policies
// allow DNS to everyone in that way, so one of the destinations must serve one of the ports.
func (l *linter) isOtherHalf(r, other rule) bool {
	if other.direction != r.direction || !r.AllPorts || !other.AllPeers || len(other.Ports) == 0 {
		return false
	}
	if r.direction == policy.Ingress {
		return true
	}
	dnsServer, _ := l.dnsServer()
	return slices.ContainsFunc(r.Peers, func(peer policy.Peer) bool {
		scope := scopeOf(r.policy, peer)
		serves := func(server pod) bool {
			return slices.ContainsFunc(other.Ports, func(port policy.Port) bool { return l.serves(server, port) })
		}
		return isNamed(peer) && (hasDNS(other.Rule) && dnsServer.isSelectedBy(scope) || slices.ContainsFunc(l.selected(scope), serves))
	})
}

// widerRuleForAll returns a rule that makes r void, if there is one for each subject. Without subjects, only the rules
// of r's own policy count.
func (l *linter) widerRuleForAll(r rule, subjects []pod) (first rule, found bool) {
	if len(subjects) == 0 {
		subjects = []pod{{policies: []policy.Policy{r.policy}}}
	}
	for _, subject := range subjects {
		wider, ok := l.widerRule(r, subject)
		if !ok {
			return rule{}, false
		}
		if !found {
			first, found = wider, true
		}
	}
	return first, found
}

// widerRule returns a rule of the subject's NetworkPolicies that allows more peers than r, on all ports of r.
func (l *linter) widerRule(r rule, subject pod) (rule, bool) {
	for _, p := range (side{direction: r.direction, subject: subject}).isolating() {
		for other := range eachRule(p) {
			if other.direction == r.direction && hasWiderPeers(other, r) && coversPorts(other, r, subject) {
				return other, true
			}
		}
	}
	return rule{}, false
}

// hasWiderPeers reports whether each specific peer of narrow is a strict subset of a peer of wide.
func hasWiderPeers(wide, narrow rule) bool {
	namespace := narrow.policy.Namespace
	return wide.AllPeers || !slices.ContainsFunc(where(narrow.Peers, isSpecific), func(peer policy.Peer) bool {
		return !slices.ContainsFunc(wide.Peers, func(other policy.Peer) bool {
			return containsPeer(other, peer, namespace) && !containsPeer(peer, other, namespace)
		})
	})
}

// containsPeer reports whether one peer of a namespace's policies matches everything that another does. No ipBlock
// contains a pod, because that depends on the network plugin.
func containsPeer(wide, narrow policy.Peer, namespace string) bool {
	if wide.Block != nil && narrow.Block != nil {
		a, b := wide.Block, narrow.Block.CIDR
		return a.CIDR.Bits() <= b.Bits() && a.CIDR.Overlaps(b) && !slices.ContainsFunc(a.Except, b.Overlaps)
	}
	if !wide.OfPods() || !narrow.OfPods() {
		return false
	}
	namespacesOf := func(peer policy.Peer) labels.Selector {
		if peer.OwnNamespace {
			return labels.Set{identity.NameLabel: namespace}.AsSelector()
		}
		return peer.Namespaces
	}
	return implies(narrow.Pods, wide.Pods) && implies(namespacesOf(narrow), namespacesOf(wide))
}

// implies reports whether a selector has all requirements of another.
func implies(s, other labels.Selector) bool {
	return other != nil && !slices.ContainsFunc(requirements(other), func(r labels.Requirement) bool {
		return !slices.ContainsFunc(requirements(s), r.Equal)
	})
}

// coversPorts reports whether wide allows all ports of narrow.
func coversPorts(wide, narrow rule, subject pod) bool {
	numbered := func(port policy.Port) policy.Port {
		if resolved, exists := subject.resolve(port); exists && !subject.isStandIn() && narrow.direction == policy.Ingress {
			return resolved
		}
		return port
	}
	isCovered := func(port policy.Port) bool {
		port = numbered(port)
		return slices.ContainsFunc(wide.Ports, func(other policy.Port) bool {
			other = numbered(other)
			return other.Protocol == port.Protocol && other.Name == port.Name && other.First <= port.First && port.Last <= other.Last
		})
	}
	return wide.AllPorts || !narrow.AllPorts && len(where(narrow.Ports, isCovered)) == len(narrow.Ports)
}

// describePeers says in a few words how wide a rule is.
func (r rule) describePeers() string {
	wholeNamespaces := where(r.Peers, func(peer policy.Peer) bool { return peer.OfPods() && peer.Pods.Empty() })
	switch {
	case r.AllPeers:
		return "everyone"
	case slices.ContainsFunc(wholeNamespaces, func(peer policy.Peer) bool { return !peer.OwnNamespace && peer.Namespaces.Empty() }):
		return "all pods of the cluster"
	case len(wholeNamespaces) > 0:
		return "a whole namespace"
	}
	return "more peers"
}
