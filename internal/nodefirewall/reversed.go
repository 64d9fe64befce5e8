package nodefirewall

import (
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/ruleset"
)

// If conntrack loses an inbound connection and the node sends next, the new entry has the node as its client. Two sets
// identify such a reversed connection, so that it does not pass as one of the node's own.
const (
	// cutSet has the connections whose replies were denied. Its timeout exceeds TCP's longest retransmission timeout.
	cutSet, cutSeconds = "cut", 180
	// pickedUpSet has the TCP connections that conntrack first saw after their handshake, in a packet from the node.
	pickedUpSet, pickedUpSeconds = "picked_up", 365 * 24 * 60 * 60
)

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
	return c.byConnection(set, replyHeaderView(), func(set string, key []ruleset.Field) ruleset.Expr {
		return ruleset.Update{Fields: key, Set: set, Seconds: seconds}
	})
}

// isReversed matches a TCP connection that conntrack has picked up, and whose local port has a listener.
func (c compiler) isReversed(v packetView) match {
	listens := lookUp(ListeningSet, []ruleset.Field{ruleset.L4Proto, v.port})
	return when(ruleset.Protocol{Number: uint8(identity.TCP)}, listens).and(c.byConnection(pickedUpSet, v, lookUp))
}

func (c compiler) denyReversed() []ruleset.Rule {
	return when().goTo(c.addDenial(Denial{Target: flow.TargetConnection, Reversed: true}))
}

// addFromNode adds the chain for the sent packets of connections that conntrack attributes to the node.
func (c compiler) addFromNode() string {
	v := replyHeaderView()
	reversed := c.addChain("reversed_to_client",
		when().jump(c.addDecision("decide_reversed", v, c.scheduledFilters(v))),
		c.remember(cutSet, cutSeconds).then(), c.denyReversed())
	// A SYN starts a connection of the node's own, which may have the ports of an earlier one.
	forget := c.addChain("forget_picked_up", c.remember(pickedUpSet, 1).then())
	first := c.addChain("new_from_node",
		when(ruleset.SYNFlag{}).and(c.byConnection(pickedUpSet, v, lookUp)).jump(forget),
		when(ruleset.SYNFlag{}).accept(),
		when(ruleset.NotSYN{}).and(c.remember(pickedUpSet, pickedUpSeconds)).then(),
		c.byConnection(cutSet, v, lookUp).goTo(reversed))
	return c.addChain("from_node", inState(ruleset.StateNew).jump(first), c.isReversed(v).goTo(reversed))
}
