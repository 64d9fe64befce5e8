package nodefirewall

import (
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/ruleset"
)

// If conntrack loses an inbound connection and the node sends next, the new entry has the node as its client. These
// sets identify such a reversed connection, so that it does not pass as one of the node's own.
//
// A packet that the node sends without a conntrack entry starts a connection of its own. Two kinds count as replies
// instead: TCP segments without SYN from a listening port, and packets of a connection in deniedReplySet. Their denials
// are counted, but have no flow record, and a trial does not list them. Each set holds 65,535 connections per IP
// family.
//
// A flush cuts an outbound TCP connection from a listening port that outboundSet lacks, because it then looks like a
// denied inbound one. Until the agent has noticed a new listener, at the next denial or update, only the SYN adds a
// connection to that set, and only from a port below firstEphemeralPort.
const (
	// deniedReplySet has the connections whose replies were denied. Its timeout exceeds TCP's longest retransmission
	// timeout.
	deniedReplySet, deniedReplySeconds = "cut", 180
	// midStreamSet has the TCP connections that conntrack first saw after their handshake, in a packet from the node.
	midStreamSet, midStreamSeconds = "picked_up", 365 * 24 * 60 * 60
	// outboundSet has the TCP connections that the node has opened from a port on which it may also listen, as
	// peer-to-peer programs do. They stay out of midStreamSet. The timeout exceeds TCP's default keepalive time.
	outboundSet, outboundSeconds = "outbound", 3 * 60 * 60
)

// firstEphemeralPort is the default start of net.ipv4.ip_local_port_range.
const firstEphemeralPort = 32768

// byConnection returns an expression for each IP family's version of a set of connections.
func (c compiler) byConnection(set string, v packetView, expr func(string, []ruleset.Field) ruleset.Expr) (m match) {
	for _, f := range families() {
		key := []ruleset.Field{v.client(f), ruleset.L4Proto, v.clientPort, v.port}
		c.addDynamicSet(set+f.suffix, key...)
		m = append(m, when(expr(set+f.suffix, key))...)
	}
	return m
}

func lookUp(set string, key []ruleset.Field) ruleset.Expr {
	return ruleset.Lookup{Fields: key, Set: set}
}

// remember adds the connection of a sent packet to a set, or changes its timeout.
func (c compiler) remember(set string, seconds uint32) match {
	return c.byConnection(set, replyHeaderView(), update(seconds))
}

func update(seconds uint32) func(string, []ruleset.Field) ruleset.Expr {
	return func(set string, key []ruleset.Field) ruleset.Expr {
		return ruleset.Update{Fields: key, Set: set, Seconds: seconds}
	}
}

// forgetOnSYN lets a set's element expire when a new connection has the same ports.
func (c compiler) forgetOnSYN(set string, v packetView) []ruleset.Rule {
	forget := c.addChain("forget_"+set, c.byConnection(set, v, update(1)).then())
	return when(ruleset.SYNFlag{}).and(c.byConnection(set, v, lookUp)).jump(forget)
}

// hasListener matches a TCP connection whose local port has a listener.
func hasListener(v packetView) match {
	return when(ruleset.Protocol{Number: uint8(identity.TCP)}, lookUp(ListeningSet, []ruleset.Field{ruleset.L4Proto, v.port}))
}

// isReversed matches a TCP connection that conntrack has picked up, and whose local port has a listener.
func (c compiler) isReversed(v packetView) match {
	return hasListener(v).and(c.byConnection(midStreamSet, v, lookUp))
}

func (c compiler) denyReversed() []ruleset.Rule {
	return when().goTo(c.addDenial(Denial{Target: flow.TargetConnection, Reversed: true}))
}

// addFromNode adds the chain for the sent packets of connections that conntrack attributes to the node.
func (c compiler) addFromNode() string {
	v := replyHeaderView()
	reversed := c.addChain("reversed_to_client",
		when().jump(c.addDecision("decide_reversed", v, c.scheduledFilters(v))),
		c.remember(deniedReplySet, deniedReplySeconds).then(), c.denyReversed())
	outbound := c.remember(outboundSet, outboundSeconds)
	// ListeningSet may lack a new listener, so a SYN is recorded for every port that a program must have chosen.
	fromFixedPort := c.inList("ports", v.port, []ruleset.Key{ruleset.IntervalKey(ruleset.PortPart(1, firstEphemeralPort-1))})
	first := c.addChain("new_from_node",
		c.forgetOnSYN(midStreamSet, v),
		when(ruleset.SYNFlag{}).and(fromFixedPort).and(outbound).then(),
		when(ruleset.SYNFlag{}).accept(),
		c.byConnection(outboundSet, v, lookUp).returnFromChain(),
		when(ruleset.NotSYN{}).and(c.remember(midStreamSet, midStreamSeconds)).then(),
		c.byConnection(deniedReplySet, v, lookUp).goTo(reversed))
	fromListener := c.addChain("from_listening_port",
		c.byConnection(midStreamSet, v, lookUp).goTo(reversed),
		inState(ruleset.StateEstablished).and(outbound).then()) // a packet without an entry may be an inbound connection's
	return c.addChain("from_node", inState(ruleset.StateNew).jump(first), hasListener(v).goTo(fromListener))
}
