package netwalk

import (
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agentapi"
)

// The hook priorities at which the kernel tracks connections and translates addresses.
const (
	priorityConntrack = -200
	priorityDNAT      = -100
	prioritySNAT      = 100
)

// clientPort is an arbitrary ephemeral port for the simulated client.
const clientPort = 50123

// walk is one simulated handshake through the namespace. Its methods return a findingError when the connection is
// stopped or diverted.
type walk struct {
	Connection
	kernel  *kernel
	options *alternatives
	packet  packet

	// original and reply are the tuples of the conntrack entry.
	original, reply tuple
	connMark        uint32

	otherEndpoint bool // a load balancer chose an endpoint other than Target
	routes        [2]route
	doubts        []agentapi.Check
}

func (w *walk) handshake() error {
	w.original = tuple{netip.AddrPortFrom(w.Source, clientPort), w.Dialed}
	if w.Client.Local {
		r, err := w.kernel.routeFromPort(w.Protocol, clientPort, w.Dialed)
		if err != nil {
			return err
		}
		if r.source.IsValid() {
			w.original.source = netip.AddrPortFrom(r.source, clientPort)
		}
	}
	w.reply = w.original.reversed()
	if err := w.send(packet{tuple: w.original, phase: request}, w.Client, w.Server); err != nil {
		return err
	}
	w.Server.Local = w.routes[request].local()
	if err := w.send(packet{tuple: w.reply, phase: response}, w.Server, w.Client); err != nil || w.Protocol != unix.IPPROTO_TCP {
		return err
	}
	return w.send(packet{tuple: w.original, phase: acknowledgement}, w.Client, w.Server)
}

// send takes a packet through all netfilter hooks between two sides.
func (w *walk) send(p packet, from, to Side) (err error) {
	w.packet = p
	if from.Local {
		err = w.emit()
	} else {
		err = w.receive(from)
	}
	if err != nil {
		return err
	}
	r, err := w.route(to)
	if err != nil {
		return err
	}
	switch {
	case r.local() && from.Local:
		if err := w.hooks(unix.NF_INET_POST_ROUTING); err != nil {
			return err
		}
		w.packet.in, w.packet.out, w.packet.looped = w.packet.out, link{}, true
		return w.hooks(unix.NF_INET_PRE_ROUTING, unix.NF_INET_LOCAL_IN)
	case r.local():
		w.packet.out = link{}
		return w.hooks(unix.NF_INET_LOCAL_IN)
	case from.Local:
		return w.hooks(unix.NF_INET_POST_ROUTING, hookEgress)
	case w.packet.untracked:
		w.doubt(agentapi.CheckConntrack, "another firewall exempts the connection from conntrack, on which policies and NAT depend")
	}
	return w.hooks(unix.NF_INET_FORWARD, unix.NF_INET_POST_ROUTING, hookEgress)
}

// sendLocal takes a locally generated packet up to its final routing decision.
func (w *walk) emit() error {
	r, err := w.kernel.route(w.lookup())
	if err != nil {
		return err
	}
	w.packet.out = r.link
	return w.hooks(unix.NF_INET_LOCAL_OUT)
}

// receive takes an incoming packet up to the routing decision.
func (w *walk) receive(from Side) error {
	back, err := w.kernel.routeFromPort(w.Protocol, w.packet.destination.Port(), w.packet.source)
	switch {
	case w.packet.phase == response:
		back, err = w.routes[request], nil
	case len(from.Interfaces) > 0 && !slices.Contains(from.Interfaces, back.link.name):
		back.link, err = w.kernel.linkByName(from.Interfaces[0])
	}
	if err != nil {
		return err
	}
	if !back.link.up {
		return found(agentapi.CheckRoute, agentapi.CheckFailed, "interface %s is down", back.link.name)
	}
	w.packet.in = back.link
	return w.hooks(hookIngress, unix.NF_INET_PRE_ROUTING)
}

func (w *walk) lookup() lookup {
	return lookup{tuple: w.packet.tuple, protocol: w.Protocol, in: w.packet.in, mark: w.packet.mark}
}

// routePacket makes the routing decision, and checks that the route leads to the expected side.
func (w *walk) route(to Side) (route, error) {
	r, err := w.kernel.route(w.lookup())
	address := w.packet.destination.Addr()
	switch {
	case err != nil:
		return r, err
	case to.Local && !r.local():
		return r, found(agentapi.CheckRoute, agentapi.CheckDiverted, "%s is not assigned to a local interface", address)
	case len(to.Interfaces) > 0 && !slices.Contains(to.Interfaces, r.link.name):
		result := agentapi.CheckFailed
		if to.Multihomed || r.local() && w.packet.phase == request {
			result = agentapi.CheckDiverted
		}
		return r, found(agentapi.CheckRoute, result, "the route to %s uses %s instead of %s", address, r, to.Interfaces[0])
	case !r.link.up && (!r.local() || w.packet.in == link{}):
		return r, found(agentapi.CheckRoute, agentapi.CheckFailed, "the route to %s uses %s, which is down", address, r)
	}
	if w.packet.out = r.link; w.packet.phase != acknowledgement {
		w.routes[w.packet.phase] = r
	}
	return r, nil
}

// runHooks runs the base chains of netfilter hooks. NAT chains run together, at the priority of the hook's address
// translation.
func (w *walk) hooks(hooks ...uint32) error {
	for _, hook := range hooks {
		if table := w.kernel.legacy[hook]; table != "" {
			w.doubt(agentapi.CheckFirewall, fmt.Sprintf("iptables-legacy has rules in table %s, which Kith cannot evaluate", table))
		}
		chains := w.kernel.hooks[hook]
		priority, translate := int32(prioritySNAT), w.translateSource
		if hook == unix.NF_INET_PRE_ROUTING || hook == unix.NF_INET_LOCAL_OUT {
			priority, translate = priorityDNAT, w.translateDestination
		}
		split, _ := slices.BinarySearchFunc(chains, priority, baseChain.compare)
		if err := w.filter(chains[:split]); err != nil {
			return err
		}
		if err := translate(hook); err != nil {
			return err
		}
		if err := w.filter(chains[split:]); err != nil {
			return err
		}
	}
	return nil
}

func (w *walk) filter(chains []baseChain) error {
	for _, c := range chains {
		if c.nat || !c.sees(w.packet) {
			continue
		}
		if _, err := w.runBase(c); err != nil {
			return err
		}
	}
	return nil
}

// translateDestination applies DNAT, and verifies that a new connection is translated to Target.
func (w *walk) translateDestination(hook uint32) error {
	switch {
	case w.packet.phase == response:
		w.packet.destination = w.original.source
		return nil
	case w.packet.phase == acknowledgement || w.packet.looped:
		w.packet.destination = w.reply.source
		return nil
	}
	var v verdict
	for _, c := range w.kernel.hooks[hook] {
		if !c.nat || w.packet.untracked || v.dnat.IsValid() {
			continue
		}
		var err error
		if v, err = w.runBase(c); err != nil {
			return err
		}
	}
	switch {
	case v.dnat == w.Target, !v.dnat.IsValid() && w.Dialed == w.Target:
	case v.dnat.IsValid():
		w.otherEndpoint = w.Dialed != w.Target
		return found(agentapi.CheckNAT, agentapi.CheckDiverted, "%s translates %s to %s, not to %s", v.rule, w.Dialed, v.dnat, w.Target)
	case w.packet.untracked:
		return found(agentapi.CheckNAT, agentapi.CheckDiverted, "%s is exempt from conntrack and is not translated, as with NodeLocal DNSCache", w.Dialed)
	case w.kernel.usesIPVS():
		return found(agentapi.CheckNAT, agentapi.CheckUnknown, "kube-proxy uses IPVS, whose handling of %s Kith cannot evaluate", w.Dialed)
	case w.kernel.legacy[hook] != "":
		w.doubt(agentapi.CheckNAT, fmt.Sprintf("%s may be translated by iptables-legacy rules, which Kith cannot evaluate", w.Dialed))
	default:
		return found(agentapi.CheckNAT, agentapi.CheckFailed, "no NAT rule translates %s to %s", w.Dialed, w.Target)
	}
	w.packet.destination, w.reply.source = w.Target, w.Target
	return nil
}

// translateSource masquerades a request and reverses DNAT in a response. Other software's SNAT rules are not evaluated.
func (w *walk) translateSource(hook uint32) error {
	switch {
	case hook != unix.NF_INET_POST_ROUTING && hook != unix.NF_INET_LOCAL_IN:
	case w.packet.phase == response:
		w.packet.source = w.original.destination
	case w.Masquerade && hook == unix.NF_INET_POST_ROUTING:
		if r, err := w.kernel.routeTo(w.Target.Addr()); err == nil && r.source.IsValid() {
			w.packet.source = netip.AddrPortFrom(r.source, clientPort)
			w.reply.destination = w.packet.source
		}
	}
	return nil
}

// recordUnknown records the first reason why a kind of check is incomplete. The walk continues, since it may still find
// a definite failure.
func (w *walk) doubt(kind agentapi.CheckKind, detail string) {
	if !w.doubted(kind) {
		w.doubts = append(w.doubts, agentapi.Check{Kind: kind, Result: agentapi.CheckUnknown, Detail: detail})
	}
}

func (w *walk) doubted(kind agentapi.CheckKind) bool {
	return slices.ContainsFunc(w.doubts, func(c agentapi.Check) bool { return c.Kind == kind })
}

// successChecks returns the checks that describe a completed handshake.
func (w *walk) checks() []agentapi.Check {
	var all []agentapi.Check
	pass := func(kind agentapi.CheckKind, detail string) {
		if !w.doubted(kind) {
			all = append(all, agentapi.Check{Kind: kind, Result: agentapi.CheckPassed, Detail: detail})
		}
	}
	if w.Dialed != w.Target {
		pass(agentapi.CheckNAT, fmt.Sprintf("DNAT from %s to %s", w.Dialed, w.Target))
	}
	pass(agentapi.CheckRoute, fmt.Sprintf("route (%s) and return route (%s)", w.routes[request], w.routes[response]))
	pass(agentapi.CheckFirewall, "other firewalls")
	return append(all, w.doubts...)
}
