package lint

import (
	"fmt"
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/frontend"
)

// checkVoidRules finds the peers of a NetworkPolicy that restrict nothing, because a wider peer has the same ports.
func (l *linter) checkVoidRules(p policy.Policy) {
	// Without another plugin's policies, no connection was checked, so any wide rule may be needed.
	if p.Tier != policy.NetworkPolicy || l.HasUnreadForeignPolicies {
		return
	}
	subjects, rules := l.selectedPods(p), slices.Collect(eachRule(p))
	for i, r := range rules {
		if !slices.ContainsFunc(r.Peers, isSpecific) || l.hasSplitPeer(r) {
			continue
		}
		isSplitRule := func(other rule) bool { return l.isSplitRule(r, other, subjects) }
		if halves := filter(rules[max(i-1, 0):min(i+2, len(rules))], isSplitRule); halves != nil {
			joined := policy.Rule{Action: r.Action, Peers: r.Peers, Ports: halves[0].Ports}
			if l.isNeeded(halves[0], joined, subjects) || l.isNeeded(r, joined, subjects) {
				continue
			}
			l.add(Finding{
				Code: VoidRule, Location: l.locate(p, r.field),
				Message: fmt.Sprintf("has peers without ports in %s, and ports without peers in %s, which allows everyone on %s", r.field, halves[0].field, portText(halves[0].Ports[0])),
				Advice:  "remove the dash between the two if they are meant as one rule",
			})
			continue
		}
		l.checkVoidPeers(r, subjects)
	}
	// Many clusters deny both directions everywhere, and then allow all egress on purpose.
	d := policy.Ingress
	if p.Ingress == nil {
		d = policy.Egress
	}
	if p.RulesFor(d) != nil && len(rulesOf(p, d)) == 0 {
		l.checkVoidDeny(p, d, subjects)
	}
}

// checkVoidDeny reports a policy that denies a whole direction, if another allows everything for all of its pods.
func (l *linter) checkVoidDeny(p policy.Policy, d policy.Direction, subjects []pod) {
	for _, other := range l.policies[p.Namespace] {
		if !slices.ContainsFunc(rulesOf(other, d), allowsEverything) || !implies(p.Subject, other.Subject) {
			continue
		}
		for r := range eachRule(other) {
			if r.direction == d && allowsEverything(r.Rule) && !l.isNeeded(r, policy.Rule{}, subjects) {
				owner := l.locate(other, "").Object
				l.add(Finding{
					Code: VoidRule, Location: l.locate(p, "spec.podSelector"), cause: widerRuleKey{owner, r.field},
					Message: fmt.Sprintf("denies no %s, because %s of %s allows everything", d, r.field, owner), Advice: narrowAdvice,
				}, owner)
				return
			}
		}
	}
}

// checkEmptyLists finds the lists of peers or ports without an entry. They seem to allow nothing, and a template
// renders an unset value in that way.
func (l *linter) checkEmptyLists(p policy.Policy) {
	for _, field := range l.Policies[p.Key()].EmptyLists {
		l.add(Finding{
			Code: VoidRule, Location: l.locate(p, field), Message: "has no value in " + field + ", which then matches everything",
			Advice: "fill it in, or write the rule without it if it is meant to match everything",
		})
	}
}

// checkVoidExceptions finds the exceptions of ipBlocks that another peer allows as a whole: on the same ports, or
// with a wider block on any of them.
func (l *linter) checkVoidExceptions(p policy.Policy) {
	subjects := l.selectedPods(p)
	if len(subjects) == 0 {
		subjects = []pod{{policies: []policy.Policy{p}}} // the other policies may select other pods
	}
	for r := range eachRule(p) {
		for i, peer := range r.Peers {
			if peer.Block == nil {
				continue
			}
			for _, cidr := range peer.Block.Except {
				// This block contains nothing, so a peer for exactly the same CIDR also counts as wider.
				excluded := policy.Peer{Block: &policy.IPBlock{CIDR: cidr, Except: []netip.Prefix{cidr}}}
				if wider, _, found := l.widerPeerOfAll(r, excluded, subjects); found {
					owner, scope := l.locate(wider.policy, "").Object, ""
					if !coversPorts(wider, r, subjects[0]) {
						scope = " on some ports"
					}
					l.add(Finding{
						Code: VoidRule, Location: l.locate(p, r.peerField(i)+".ipBlock.except"), cause: widerRuleKey{owner, wider.field},
						Message: fmt.Sprintf("excludes nothing with %s%s, because %s of %s allows those IPs", cidr, scope, wider.field, owner), Advice: narrowAdvice,
					}, owner)
					break
				}
			}
		}
	}
}

// widerPeerOfAll returns the result of widerPeer for the first subject, if every subject has a wider peer.
func (l *linter) widerPeerOfAll(r rule, peer policy.Peer, subjects []pod) (wider rule, index int, found bool) {
	for _, subject := range slices.Backward(subjects) {
		if wider, index, found = l.widerPeer(r, peer, subject); !found {
			break
		}
	}
	return wider, index, found
}

const narrowAdvice = "rules only add up, so narrow the wider one if it is not meant to apply"

func allowsEverything(r policy.Rule) bool { return r.AllPeers && r.AllPorts }

// checkVoidPeers reports the first peer of a rule for which every subject has a wider one that no connection needs.
func (l *linter) checkVoidPeers(r rule, subjects []pod) {
	if len(subjects) == 0 {
		subjects = []pod{{policies: []policy.Policy{r.policy}}} // the other policies may select other pods
	}
	for i, peer := range r.Peers {
		if !isSpecific(peer) {
			continue
		}
		wider, wide, found := l.widerPeerOfAll(r, peer, subjects)
		if !found {
			continue
		}
		text, narrowed := "everyone", wider.Rule
		if narrowed.AllPeers = false; wide >= 0 {
			text, narrowed.Peers = describeWidePeer(wider.Peers[wide]), slices.Delete(slices.Clone(wider.Peers), wide, wide+1)
		}
		// A block for the nodes may lie within one for outside clients, as in what `kith policy suggest` writes.
		mayBeNodes := r.direction == policy.Ingress && peer.Block != nil && wide >= 0 && l.isExternal(subjects[0])
		if mayBeNodes || l.isNeeded(wider, narrowed, subjects) {
			continue
		}
		owner := l.locate(wider.policy, "").Object
		l.add(Finding{
			Code: VoidRule, Location: l.locate(r.policy, r.peerField(i)), cause: widerRuleKey{owner, wider.field},
			Message: fmt.Sprintf("restricts nothing with %s, because %s of %s allows %s", r.peerField(i), wider.field, owner, text),
			Advice:  narrowAdvice,
		}, owner)
		return
	}
}

// isExternal reports whether a Service offers a pod to clients outside the cluster.
func (l *linter) isExternal(p pod) bool {
	return slices.ContainsFunc(l.Frontends, func(f frontend.Port) bool { return f.IsExternal && f.TargetPortOn(p.Pod) != 0 })
}

// isSpecific reports whether a peer names particular pods, namespaces, IPs or hosts.
func isSpecific(peer policy.Peer) bool {
	if peer.Block != nil {
		return peer.Block.CIDR.Bits() > 0
	}
	return requiresLabels(peer) || !peer.SelectsPods()
}

// hasSplitPeer reports whether checkSplitPeers explains why a rule is too wide.
func (l *linter) hasSplitPeer(r rule) bool {
	for i := range r.Peers {
		if evidence, _ := l.splitPeerEvidence(r, i); evidence != "" {
			return true
		}
	}
	return false
}

// isSplitRule reports whether a rule with only ports seems to belong to r, which has only peers. Many egress policies
// allow DNS to everyone in that way, so each destination must serve one of the ports. Many ingress policies allow
// metrics in that way, so no Service may depend on r alone.
func (l *linter) isSplitRule(r, other rule, subjects []pod) bool {
	if other.direction != r.direction || !r.AllPorts || !other.AllPeers || len(other.Ports) == 0 {
		return false
	}
	if r.direction == policy.Ingress {
		return !slices.ContainsFunc(subjects, l.hasUnlistedPort)
	}
	dnsServer, _ := l.dnsServer()
	return !slices.ContainsFunc(r.Peers, func(peer policy.Peer) bool {
		if !requiresLabels(peer) {
			return true
		}
		scope := scopeOf(r.policy, peer)
		serves := func(server pod) bool {
			return slices.ContainsFunc(other.Ports, func(port policy.Port) bool { return l.listensOn(server, port) })
		}
		isDNSServer := hasDNS(other.Rule) && dnsServer.isSelectedBy(scope)
		return !isDNSServer && !slices.ContainsFunc(l.selectedPods(scope), serves)
	})
}

// hasUnlistedPort reports whether a Service leads to a port of the server that none of its ingress rules lists.
func (l *linter) hasUnlistedPort(server pod) bool {
	listed := rule{}
	for _, r := range server.rules(policy.Ingress) {
		listed.Ports = append(listed.Ports, r.Ports...)
	}
	isUnlisted := func(sp ServicePort) bool {
		return !coversPorts(listed, rule{Rule: policy.Rule{Ports: []policy.Port{sp.Target}}, direction: policy.Ingress}, server)
	}
	return slices.ContainsFunc(l.servicesOf(server), func(s service) bool { return slices.ContainsFunc(s.Ports, isUnlisted) })
}

// widerPeer returns a rule of the subject's NetworkPolicies that allows more than a peer of r, on all ports of r. It
// also returns the index of the wider peer, or -1 if the rule allows everyone.
func (l *linter) widerPeer(r rule, peer policy.Peer, subject pod) (wider rule, index int, found bool) {
	namespace, isException := r.policy.Namespace, peer.Block != nil && slices.Contains(peer.Block.Except, peer.Block.CIDR)
	for _, p := range subject.policies {
		if p.Tier != policy.NetworkPolicy {
			continue
		}
		for other := range eachRule(p) {
			if other.direction != r.direction {
				continue
			}
			covers := coversPorts(other, r, subject)
			if covers && other.AllPeers {
				return other, -1, true
			}
			for i, wide := range other.Peers {
				cancels := isException && wide.Block != nil && wide.Block.CIDR.Bits() < peer.Block.CIDR.Bits() && sharePort(other, r)
				if (covers || cancels) && l.containsPeer(wide, peer, namespace) && !l.containsPeer(peer, wide, namespace) {
					return other, i, true
				}
			}
		}
	}
	return rule{}, 0, false
}

// containsPeer reports whether one peer of a namespace's policies matches everything that another does.
func (l *linter) containsPeer(wide, narrow policy.Peer, namespace string) bool {
	switch {
	case wide.Block != nil && narrow.Block != nil:
		a, b := wide.Block, narrow.Block.CIDR
		return a.CIDR.Bits() <= b.Bits() && a.CIDR.Overlaps(b) && !slices.ContainsFunc(a.Except, b.Overlaps)
	case wide.Block != nil:
		isEverything := wide.Block.CIDR.Bits() == 0 && wide.Block.CIDR.Addr().Is4() && len(wide.Block.Except) == 0
		return isEverything && narrow.SelectsPods() && !l.PluginEvidence.mayEnforce(Cilium)
	case !wide.SelectsPods() || !narrow.SelectsPods() || !implies(narrow.Pods, wide.Pods):
		return false
	}
	if wide.OwnNamespace {
		return narrow.OwnNamespace || implies(narrow.Namespaces, labels.Set{identity.NameLabel: namespace}.AsSelector())
	}
	if narrow.OwnNamespace {
		own, _ := l.labelsOf(namespace)
		return wide.Namespaces.Matches(own)
	}
	return implies(narrow.Namespaces, wide.Namespaces)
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
		if resolved, exists := subject.resolve(port); exists && !subject.isSynthetic() && narrow.direction == policy.Ingress {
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
	if wide.AllPorts {
		return true
	}
	return !narrow.AllPorts && len(filter(narrow.Ports, isCovered)) == len(narrow.Ports)
}

func sharePort(a, b rule) bool {
	return a.AllPorts || b.AllPorts || slices.ContainsFunc(a.Ports, func(p policy.Port) bool {
		return slices.ContainsFunc(b.Ports, func(q policy.Port) bool {
			return p.Protocol == q.Protocol && p.Name == q.Name && max(p.First, q.First) <= min(p.Last, q.Last)
		})
	})
}

func describeWidePeer(peer policy.Peer) string {
	switch {
	case peer.Block != nil:
		return peer.Block.CIDR.String()
	case !peer.Pods.Empty():
		return "more pods"
	case !peer.OwnNamespace && peer.Namespaces.Empty():
		return "all pods of the cluster"
	}
	return "a whole namespace"
}

func portText(port policy.Port) string {
	switch {
	case port.Name != "":
		return port.Name
	case port.First != port.Last:
		return fmt.Sprintf("%d-%d/%s", port.First, port.Last, port.Protocol)
	}
	return fmt.Sprintf("%d/%s", port.First, port.Protocol)
}
