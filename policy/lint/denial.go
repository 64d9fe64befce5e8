package lint

import (
	"cmp"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"

	"go4.org/netipx"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
)

// connectionSide is a connection at one of its ends: subject is the pod whose policies apply.
type connectionSide struct {
	direction     policy.Direction
	subject, peer pod
	port          policy.Port
}

func (s connectionSide) opposite() connectionSide {
	return connectionSide{s.direction.Opposite(), s.peer, s.subject, s.port}
}

func (s *connectionSide) server() *pod {
	if s.direction == policy.Egress {
		return &s.peer
	}
	return &s.subject
}

func onePort(protocol identity.Protocol, n uint16) policy.Port {
	return policy.Port{Protocol: protocol, First: n, Last: n}
}

func anyPort(protocol identity.Protocol) policy.Port {
	return policy.Port{Protocol: protocol, Last: math.MaxUint16}
}

// resolve replaces a port's name with its number on the pod, and reports whether the pod may have that name.
func (p pod) resolve(port policy.Port) (policy.Port, bool) {
	if port.Name == "" {
		return port, true
	}
	if numbers := identity.PortNumbers(p.Ports, port.Protocol, port.Name); len(numbers) > 0 {
		return onePort(port.Protocol, numbers[0]), true
	}
	return anyPort(port.Protocol), p.isSynthetic()
}

// decide evaluates the side on one port, in a cluster that has only its two pods and the given policies.
func (s connectionSide) decide(policies []policy.Policy, port uint16) policy.Decision {
	if s.peer.host != nil {
		policies = s.peer.host.widen(policies)
	}
	subject, peer := s.subject.Pod, s.peer.Pod
	subject.Name, subject.Addresses = "subject", []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 0, 12})}
	if peer.Name = "peer"; len(peer.Addresses) == 0 {
		peer.Addresses = []netip.Addr{netip.AddrFrom4([4]byte{10, 244, 0, 1})}
	}
	peer.Namespace = s.peer.namespaceLabels[identity.NameLabel] // it may be assumed
	c := policy.Cluster{Pods: []identity.Pod{subject, peer}, Policies: policies, Namespaces: []identity.Namespace{
		{Name: peer.Namespace, Labels: s.peer.namespaceLabels}, {Name: subject.Namespace, Labels: s.subject.namespaceLabels},
	}}
	c.APIServer = policy.PlaceholderAPIServer()
	f := policy.Flow{Source: subject.Addresses[0], Destination: peer.Addresses[0], Protocol: s.port.Protocol, Port: port}
	if s.direction == policy.Egress {
		return policy.Decide(c, f).Egress
	}
	f.Source, f.Destination = f.Destination, f.Source
	return policy.Decide(c, f).Ingress
}

// decision evaluates the side on its first port, with only what the input states.
func (s connectionSide) decision() policy.Decision {
	port, _ := s.server().resolve(s.port)
	return s.decide(s.subject.policies, port.First)
}

// deniesUnderKith reports whether the subject's policies deny all ports of the side, whatever the input leaves open.
func (l *linter) deniesUnderKith(s connectionSide) bool {
	port, exists := s.server().resolve(s.port)
	if !exists || s.subject.isHostNetwork() || s.peer.isHostNetwork() {
		return false
	}
	d := s.decision()
	if d.Allowed || slices.ContainsFunc(l.ForeignPolicies, s.isAffectedBy) {
		return false
	}
	hasManyPortsOrPeers := port.First != port.Last || s.peer.Namespace == ""
	if d.Tier != policy.NetworkPolicy.String() && hasManyPortsOrPeers {
		return false // a Deny rule says nothing about other ports and peers
	}
	if s.isolatesNamespacesByDefault(d) && l.lacksContents(s.subject.Namespace) {
		l.lacksPods[s.subject.Namespace] = true
		return false // the namespace's own NetworkPolicies would replace the Baseline
	}
	candidates := slices.Concat(s.subject.policies, l.policies[""], l.fixes.possible(s.subject))
	if s.subject.isSynthetic() {
		candidates = append(candidates, l.policies[s.subject.Namespace]...)
	}
	isFix := func(p policy.Policy) bool { return s.mayBeAllowedBy(p) && s.isPeerOf(p) }
	return !slices.ContainsFunc(candidates, s.mayBeAllowedBy) && !slices.ContainsFunc(l.newRules.possible(s.subject), isFix)
}

// isPeerOf reports whether the rule of a fix is known to be for the side's peer. An unknown client, such as an ingress
// controller, might have any labels. But the fix for another client is no evidence that it has that client's.
func (s connectionSide) isPeerOf(fix policy.Policy) bool {
	isForOtherPods := func(peer policy.Peer) bool { return peer.SelectsPods() && !s.peer.isSelectedBy(scopeOf(fix, peer)) }
	return !slices.ContainsFunc(fix.AllPeers(), isForOtherPods)
}

func (s connectionSide) isAffectedBy(f ForeignPolicy) bool {
	isForOtherNamespace := f.Namespace != "" && f.Namespace != s.subject.Namespace
	if f.OnlyDenies || f.Direction != s.direction || isForOtherNamespace {
		return false
	}
	scope := policy.Policy{Namespace: s.subject.Namespace, Subject: f.Pods}
	if f.Namespaces != nil {
		scope = policy.Policy{Tier: policy.Admin, Namespaces: f.Namespaces, Subject: f.Pods}
	}
	_, selected := s.subject.withAssumedLabels(scope)
	isForPod := s.peer.host == nil && s.port.First != dnsPort // a node may have a DNS cache
	return selected && !(f.OnlyHosts && isForPod)
}

// mayBeAllowedBy reports whether the side is allowed on any port if the unknown labels, port names and IPs are those
// that a rule of p asks for.
func (s connectionSide) mayBeAllowedBy(p policy.Policy) bool {
	rules := rulesOf(p, s.direction)
	if len(rules) == 0 {
		return false
	}
	var selected bool
	if s.subject, selected = s.subject.withAssumedLabels(p); !selected {
		return false
	}
	policies := append(slices.Clip(s.subject.policies), p)
	for _, rule := range rules {
		for _, peer := range s.peerVariants(p, rule) {
			if (connectionSide{s.direction, s.subject, peer, s.port}).allowsAPortOf(rule, policies) {
				return true
			}
		}
	}
	return false
}

// allowsAPortOf evaluates one port of each range that the side has in common with a rule.
func (s connectionSide) allowsAPortOf(rule policy.Rule, policies []policy.Policy) bool {
	server := s.server()
	wanted, _ := server.resolve(s.port)
	for _, port := range portsOf(rule) {
		if port.Name != "" && server.isSynthetic() {
			server.Ports = []identity.NamedPort{{Name: port.Name, Protocol: port.Protocol, Number: wanted.First}}
		}
		port, _ = server.resolve(port)
		n := max(port.First, wanted.First)
		if port.Protocol == wanted.Protocol && n <= min(port.Last, wanted.Last) && s.decide(policies, n).Allowed {
			return true
		}
	}
	return false
}

// peerVariants returns a version of the side's peer for each peer of a rule that it might match.
func (s connectionSide) peerVariants(owner policy.Policy, rule policy.Rule) (all []pod) {
	p := s.peer
	owner.Namespace = s.subject.Namespace // for scopeOf, because a ClusterNetworkPolicy has none
	if rule.AllPeers || p.host != nil {
		return []pod{p}
	}
	for _, peer := range rule.Peers {
		if peer.APIServer && p.Namespace == "" {
			all = append(all, pod{Pod: identity.Pod{Addresses: []netip.Addr{policy.PlaceholderAPIServer()[0].Addr()}}})
		} else if peer.Block != nil {
			for _, ip := range p.possibleIPs(*peer.Block) {
				variant := p
				variant.Addresses = []netip.Addr{ip}
				all = append(all, variant)
			}
			all = append(all, p)
		} else if variant, selected := p.withAssumedLabels(scopeOf(owner, peer)); selected {
			all = append(all, variant)
		}
	}
	return all
}

// possibleIPs returns the IPs with which the pod might match a block. If its real IPs are unknown, any large private
// block may be the pod network.
func (p pod) possibleIPs(b policy.IPBlock) []netip.Addr {
	const longestPodNetwork = 22
	first := b.CIDR.Addr()
	isPrivate := first.IsPrivate() || netip.MustParsePrefix("100.64.0.0/10").Contains(first)
	isLarge := first.Is6() || b.CIDR.Bits() <= longestPodNetwork
	mayBePodNetwork := isPrivate && isLarge
	hasRealIP := !p.isSynthetic() && p.workload.HasRealIP
	keepsOwnIPs := hasRealIP || !mayBePodNetwork
	if p.Namespace != "" && keepsOwnIPs {
		return p.Addresses
	}
	ips := []netip.Addr{first}
	for _, except := range b.Except {
		ips = append(ips, except.Addr().Prev(), netipx.PrefixLastIP(except).Next())
	}
	return filter(ips, b.Contains)
}

func rulesOf(p policy.Policy, d policy.Direction) policy.Rules {
	if rules := p.RulesFor(d); rules != nil {
		return *rules
	}
	return nil
}

func portsOf(rule policy.Rule) []policy.Port {
	if rule.AllPorts {
		return []policy.Port{anyPort(identity.TCP), anyPort(identity.UDP), anyPort(identity.SCTP)}
	}
	return rule.Ports
}

// isolating returns the NetworkPolicies that isolate the subject.
func (s connectionSide) isolating() []policy.Policy {
	return filter(s.subject.policies, func(p policy.Policy) bool { return p.Tier == policy.NetworkPolicy && p.RulesFor(s.direction) != nil })
}

// deniedSides returns the sides that deny the client's connection to the first server and port. It returns nil if the
// client may reach any of the servers on any of the ports.
func (l *linter) deniedSides(client pod, servers []pod, ports []policy.Port) (first []connectionSide) {
	for _, server := range servers {
		for _, port := range ports {
			egress := connectionSide{policy.Egress, client, server, port}
			denied := filter([]connectionSide{egress, egress.opposite()}, l.denies)
			if n := len(denied); l.mayBeFromChart(server) && n > 0 && denied[n-1].direction == policy.Ingress {
				denied, l.lacksPods[server.Namespace] = denied[:n-1], true
			}
			if len(denied) == 0 {
				return nil
			}
			if first == nil {
				first = denied
			}
		}
	}
	return first
}

// addDenial completes a finding with the evidence and the fix for the denied sides of one connection, and reports it.
func (l *linter) addDenial(f Finding, denied []connectionSide, related ...Object) {
	// Later checks cannot assume a fix that has no edit, so they find its connection again.
	if f.Connection = connectionOf(denied...); l.reportedConnections[f.Connection.key()] {
		return
	}
	l.reportedConnections[f.Connection.key()] = !f.isPossible
	if f.hidesPort {
		f.Connection.Port = 0
	}
	var reasons []string
	for _, s := range denied {
		if reasons = append(reasons, s.reason(f)); f.isPossible {
			continue // later checks must not assume a fix that the report does not show
		}
		if d := s.decision(); d.Policy.Name != "" {
			f.Advice = s.adviceForDenyRule(d)
			continue
		}
		if unlabeled := filter([]pod{s.subject, s.peer}, l.lacksLabels); len(unlabeled) > 0 {
			f.Advice = fmt.Sprintf("give the pods of %s a label, and allow the connection for that label", unlabeled[0])
			continue
		}
		needsExactPort := f.Code == AddressDenied || s.server().isWholeNamespace()
		if needsExactPort && s.hasUnknownPort() {
			f.Advice = "allow the connection on the server's port, which the input does not show"
			continue
		}
		edit := l.editToAllow(s)
		if f.hidesPort {
			edit.replacementAdvice = "allow the connection on the port in the value, which is withheld because it may be a password"
		}
		if f.Edits = append(f.Edits, edit); edit.replacementAdvice == "" && !strings.HasSuffix(edit.Field, ".ports") {
			f.Advice = cmp.Or(f.Advice, s.peer.advice(), s.subject.advice())
		}
	}
	f.Message += ", but " + strings.Join(reasons, ", and ")
	f.cause = causeOf(f, denied)
	l.add(f, related...)
}

// reason describes the denial for the message of f.
func (s connectionSide) reason(f Finding) string {
	var names []string
	for _, p := range s.isolating() {
		names = append(names, p.Name)
	}
	cause := "isolated by NetworkPolicy " + phrase.ListWithOthers(names, maxNames)
	if d := s.decision(); d.Policy.Name != "" {
		cause = "ClusterNetworkPolicy " + d.Policy.Name
	}
	onPort := ""
	if port, _ := s.server().resolve(s.port); port.First == port.Last && !s.peer.isUnknownAPIServer() && !f.hidesPort {
		onPort = fmt.Sprintf(" on %d/%s", port.First, port.Protocol)
	}
	return fmt.Sprintf("%s denies that %s%s (%s)", s.subject, s.direction, onPort, cause)
}

func connectionOf(denied ...connectionSide) *Connection {
	s := denied[0]
	if s.direction == policy.Ingress {
		s = s.opposite()
	}
	port, _ := s.peer.resolve(s.port)
	c := &Connection{From: s.subject.endpoint(), To: s.peer.endpoint(), Protocol: port.Protocol.String(), Port: port.First}
	for _, each := range denied {
		c.DeniedAt = append(c.DeniedAt, each.direction.String())
	}
	return c
}
