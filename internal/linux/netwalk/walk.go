package netwalk

import (
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
)

// The hook priorities at which the kernel tracks connections and translates addresses.
const (
	priorityConntrack = -200
	priorityDNAT      = -100
	prioritySNAT      = 100
)

// clientPort is an arbitrary ephemeral port for the simulated client.
const clientPort = 50123

// walk is one simulated handshake through the network namespace. Its methods return a findingError when the connection
// is blocked or diverted.
type walk struct {
	Connection
	kernel       *kernelReader
	alternatives *alternatives
	packet       packet

	// originalTuple and replyTuple are the tuples of the simulated conntrack entry.
	originalTuple, replyTuple tuple
	connMark                  uint32
	untrackedBy               Rule // the last rule that exempted a packet from conntrack

	choseOtherEndpoint bool // a load balancer chose an endpoint other than Target
	routesByPhase      [2]route
	unknownChecks      []agentapi.Check

	// assumeReversePath, if set, decides whether a reverse path check passes, in place of a route lookup.
	assumeReversePath func(reversePathCheck, Rule) bool
}

// walkOf returns a walk that is about to evaluate p, a packet of the original direction. It has no alternatives yet.
func (k *kernelReader) walkOf(protocol uint8, p packet) walk {
	return walk{Connection: Connection{Protocol: protocol}, kernel: k, packet: p, originalTuple: p.tuple, replyTuple: p.reversed()}
}

func (w *walk) simulateHandshake() error {
	w.originalTuple = tuple{netip.AddrPortFrom(w.Source, clientPort), w.Dialed}
	if w.Client.Local {
		r, err := w.kernel.routeFromPort(w.Protocol, clientPort, w.Dialed)
		if err != nil {
			return err
		}
		if r.source.IsValid() {
			w.originalTuple.source = netip.AddrPortFrom(r.source, clientPort)
		}
	}
	w.replyTuple = w.originalTuple.reversed()
	if err := w.send(packet{tuple: w.originalTuple, phase: phaseRequest}, w.Client, w.Server); err != nil {
		return err
	}
	w.Server.Local = w.routesByPhase[phaseRequest].isLocal()
	if err := w.send(packet{tuple: w.replyTuple, phase: phaseResponse}, w.Server, w.Client); err != nil || w.Protocol != unix.IPPROTO_TCP {
		return err
	}
	return w.send(packet{tuple: w.originalTuple, phase: phaseAck}, w.Client, w.Server)
}

// send simulates one packet's way through all netfilter hooks, from one side of the connection to the other.
func (w *walk) send(p packet, from, to Side) (err error) {
	w.packet = p
	if from.Local {
		err = w.sendLocal()
	} else {
		err = w.receive(from)
	}
	if err != nil {
		return err
	}
	if slices.Equal(to.Interfaces, meshDevices) {
		w.packet.mark |= w.MarkTowardMesh
	}
	r, err := w.routePacket(to)
	if err != nil {
		return err
	}
	switch {
	case r.isLocal() && from.Local:
		if err := w.runHooks(unix.NF_INET_POST_ROUTING); err != nil {
			return err
		}
		w.packet.in = w.packet.out
		w.packet.out = link{}
		w.packet.viaLoopback = true
		return w.runHooks(unix.NF_INET_PRE_ROUTING, unix.NF_INET_LOCAL_IN)
	case r.isLocal():
		w.packet.out = link{}
		return w.runHooks(unix.NF_INET_LOCAL_IN)
	case from.Local:
		return w.runHooks(unix.NF_INET_POST_ROUTING, hookEgress)
	case w.packet.untracked:
		w.recordUnknown(agentapi.CheckConntrack, "another firewall exempts the connection from conntrack, on which policies and NAT depend")
	}
	return w.runHooks(unix.NF_INET_FORWARD, unix.NF_INET_POST_ROUTING, hookEgress)
}

// sendLocal simulates a locally generated packet up to and including the output hook.
func (w *walk) sendLocal() error {
	r, err := w.kernel.lookupRoute(w.currentRouteQuery())
	if err != nil {
		return err
	}
	w.packet.out = r.link
	return w.runHooks(unix.NF_INET_LOCAL_OUT)
}

// receive simulates an incoming packet up to and including the prerouting hook.
func (w *walk) receive(from Side) error {
	back, err := w.kernel.routeFromPort(w.Protocol, w.packet.destination.Port(), w.packet.source)
	switch {
	case w.packet.phase == phaseResponse:
		back, err = w.routesByPhase[phaseRequest], nil
	case len(from.Interfaces) > 0 && !slices.Contains(from.Interfaces, back.link.name):
		back.link, err = w.kernel.linkByName(from.Interfaces[0])
	}
	if err != nil {
		return err
	}
	if !back.link.up {
		return newFinding(agentapi.CheckRoute, agentapi.CheckFailed, "interface %s is down", back.link.name)
	}
	w.packet.in = back.link
	err = w.runHooks(hookIngress, unix.NF_INET_PRE_ROUTING)
	w.packet.mark |= w.Mark
	return err
}

func (w *walk) currentRouteQuery() routeQuery {
	return routeQuery{tuple: w.packet.tuple, protocol: w.Protocol, in: w.packet.in, mark: w.packet.mark}
}

// routePacket makes the routing decision, and checks that the route leads to the expected side.
func (w *walk) routePacket(to Side) (route, error) {
	r, err := w.kernel.lookupRoute(w.currentRouteQuery())
	address := w.packet.destination.Addr()
	switch {
	case err != nil:
		return r, err
	case to.Local && !r.isLocal():
		return r, newFinding(agentapi.CheckRoute, agentapi.CheckDiverted, "%s is not assigned to a local interface", address)
	case len(to.Interfaces) > 0 && !slices.Contains(to.Interfaces, r.link.name):
		result := agentapi.CheckFailed
		if to.Multihomed || r.isLocal() && w.packet.phase == phaseRequest {
			result = agentapi.CheckDiverted
		}
		return r, newFinding(agentapi.CheckRoute, result, "the route to %s uses %s instead of %s", address, r, to.Interfaces[0])
	case !r.link.up && (!r.isLocal() || w.packet.in == link{}):
		return r, newFinding(agentapi.CheckRoute, agentapi.CheckFailed, "the route to %s uses %s, which is down", address, r)
	}
	w.packet.out = r.link
	if w.packet.phase != phaseAck {
		w.routesByPhase[w.packet.phase] = r
	}
	return r, nil
}

// runHooks runs the base chains of netfilter hooks. NAT chains run together, at the priority of the hook's address
// translation.
func (w *walk) runHooks(hooks ...uint32) error {
	for _, hook := range hooks {
		chains := w.kernel.chainsByHook[hook]
		priority, translate := int32(prioritySNAT), w.translateSource
		if hook == unix.NF_INET_PRE_ROUTING || hook == unix.NF_INET_LOCAL_OUT {
			priority, translate = priorityDNAT, w.translateDestination
		}
		split, _ := slices.BinarySearchFunc(chains, priority, baseChain.comparePriority)
		if err := w.runFilterChains(chains[:split]); err != nil {
			return err
		}
		if err := translate(hook); err != nil {
			return err
		}
		if err := w.runFilterChains(chains[split:]); err != nil {
			return err
		}
	}
	return nil
}

func (w *walk) runFilterChains(chains []baseChain) error {
	for _, c := range chains {
		if c.isNAT || !c.appliesTo(w.packet) {
			continue
		}
		if _, err := w.runBaseChain(c); err != nil {
			return err
		}
	}
	return nil
}

// translateDestination applies DNAT, and verifies that a new connection is translated to Target.
func (w *walk) translateDestination(hook uint32) error {
	switch {
	case w.packet.phase == phaseResponse:
		w.packet.destination = w.originalTuple.source
		return nil
	case w.packet.phase == phaseAck || w.packet.viaLoopback:
		w.packet.destination = w.replyTuple.source
		return nil
	}
	var v verdict
	for _, c := range w.kernel.chainsByHook[hook] {
		if !c.isNAT || w.packet.untracked || v.dnatTarget.IsValid() {
			continue
		}
		var err error
		if v, err = w.runBaseChain(c); err != nil {
			return err
		}
	}
	switch {
	case v.dnatTarget == w.Target, !v.dnatTarget.IsValid() && w.Dialed == w.Target:
	case v.dnatTarget.IsValid() && v.rule.chain.reservesPorts():
		return newFinding(agentapi.CheckNAT, agentapi.CheckFailed, "Kith uses port %d on node IPs, so %s is not translated: give the Service another port", w.Dialed.Port(), w.Dialed)
	case v.dnatTarget.IsValid():
		w.choseOtherEndpoint = w.Dialed != w.Target
		return newFinding(agentapi.CheckNAT, agentapi.CheckDiverted, "%s translates %s to %s, not to %s", v.rule, w.Dialed, v.dnatTarget, w.Target)
	case w.packet.untracked:
		detail := w.Dialed.String() + " is exempt from conntrack and is not translated, as with NodeLocal DNSCache"
		return findingError{Kind: agentapi.CheckNAT, Result: agentapi.CheckDiverted, Cause: agentapi.CauseUntracked, Detail: detail}
	case w.kernel.usesIPVS():
		return newFinding(agentapi.CheckNAT, agentapi.CheckUnknown, "kube-proxy uses IPVS, whose handling of %s Kith cannot evaluate", w.Dialed)
	default:
		return newFinding(agentapi.CheckNAT, agentapi.CheckFailed, "no NAT rule translates %s to %s", w.Dialed, w.Target)
	}
	w.packet.destination, w.replyTuple.source = w.Target, w.Target
	return nil
}

// translateSource masquerades a request and reverses DNAT in a response. Other software's SNAT rules are not evaluated.
func (w *walk) translateSource(hook uint32) error {
	switch {
	case hook != unix.NF_INET_POST_ROUTING && hook != unix.NF_INET_LOCAL_IN:
	case w.packet.phase == phaseResponse:
		w.packet.source = w.originalTuple.destination
	case w.SourceAfterSNAT.IsValid() && hook == unix.NF_INET_POST_ROUTING:
		w.packet.source = netip.AddrPortFrom(w.SourceAfterSNAT, clientPort)
		w.replyTuple.destination = w.packet.source
	case w.Masquerade && hook == unix.NF_INET_POST_ROUTING:
		if r, err := w.kernel.routeTo(w.Target.Addr()); err == nil && r.source.IsValid() {
			w.packet.source = netip.AddrPortFrom(r.source, clientPort)
			w.replyTuple.destination = w.packet.source
		}
	}
	return nil
}

// recordUnknown records the first reason why a kind of check is incomplete. The simulation continues, since it may
// still find a definite failure.
func (w *walk) recordUnknown(kind agentapi.CheckKind, detail string) {
	if !slices.ContainsFunc(w.unknownChecks, func(c agentapi.Check) bool { return c.Kind == kind }) {
		w.unknownChecks = append(w.unknownChecks, agentapi.Check{Kind: kind, Result: agentapi.CheckUnknown, Detail: detail})
	}
}

// successChecks returns the checks that describe a completed handshake.
func (w *walk) successChecks() []agentapi.Check {
	var all []agentapi.Check
	pass := func(kind agentapi.CheckKind, detail string) {
		all = append(all, agentapi.Check{Kind: kind, Result: agentapi.CheckPassed, Detail: detail})
	}
	if w.Dialed != w.Target {
		pass(agentapi.CheckNAT, fmt.Sprintf("DNAT from %s to %s", w.Dialed, w.Target))
	}
	pass(agentapi.CheckRoute, fmt.Sprintf("route (%s) and return route (%s)", w.routesByPhase[phaseRequest], w.routesByPhase[phaseResponse]))
	pass(agentapi.CheckFirewall, "other firewalls")
	return append(all, w.unknownChecks...)
}
