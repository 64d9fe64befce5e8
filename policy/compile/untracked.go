package compile

import (
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// Rules of others exempt some packets from connection tracking, such as those of NodeLocal DNSCache, which answers pods from
// their own node. Such a packet has no connection that a rule could look at. One from a pod to its own node is decided as if
// it opened a connection, by the addresses and ports that it bears; one from the node to its pods passes, as ever. Of one
// that is forwarded nobody knows whether it asks or answers: it is closed for subjects, see forgottenChains.
const untracked = "untracked"

// forUntracked ends the name of a chain that says of packets without a connection what another says of connections.
const forUntracked = "_untracked"

func untrackedChain() ruleset.Chain {
	return regular(untracked, untrackedDispatcher().enter())
}

// meetsNode says that the chain decides, too, what its subjects send to their own node.
func (ch *chain) meetsNode() bool {
	return ch.direction == policy.Egress && ch.tier != policy.NetworkPolicy
}

// both are the chain for connections and, if it needs one, that for packets without.
func (ch *chain) both() []ruleset.Chain {
	c := ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: ch.name}, Rules: ch.rules()}
	if !ch.meetsNode() {
		return []ruleset.Chain{c}
	}
	ways := map[string]string{}
	for _, x := range ch.contents {
		if x.ways != nil {
			ways[x.ways.ports] = x.ways.untracked
		}
	}
	return []ruleset.Chain{c, withoutConnections(c, ways)}
}

// makeUntracked makes the same ways for packets without a connection.
func (w *ways) makeUntracked(b *builder, keys []ruleset.Key, values []ruleset.Value) {
	for _, c := range slices.Clone(w.chains) {
		w.chains = append(w.chains, withoutConnections(c, nil))
	}
	values = slices.Clone(values)
	for i := range values {
		values[i].Verdict.Chain += forUntracked
	}
	w.untracked = b.compiler.useList(ruleset.ListWays, keys, values)
	b.lists = append(b.lists, w.untracked)
}

// withoutConnections is a chain of the same rules for packets without a connection. Ways are the maps that it must ask
// instead of others.
func withoutConnections(c ruleset.Chain, ways map[string]string) ruleset.Chain {
	out := ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: c.Name + forUntracked}}
	for _, r := range c.Rules {
		if es, ok := withoutConnection(r.Exprs, ways); ok {
			out.Rules = append(out.Rules, ruleset.Rule{Exprs: es, Comment: r.Comment})
		}
	}
	return out
}

// withoutConnection looks at the packet where the expressions look at its connection. It says no where they are for packets
// that open none: answers, errors, and what belongs to a connection that is open.
func withoutConnection(es []ruleset.Expr, ways map[string]string) ([]ruleset.Expr, bool) {
	var out []ruleset.Expr
	for _, e := range es {
		switch x := e.(type) {
		case ruleset.State, ruleset.Update, ruleset.Protocol:
			return nil, false
		case ruleset.Direction:
			if x.Of == ruleset.Reply {
				return nil, false
			}
			continue
		case ruleset.Lookup:
			x.Fields = slices.Clone(x.Fields)
			for i, f := range x.Fields {
				x.Fields[i] = ofPacket(f)
			}
			e = x
		case ruleset.VerdictMap:
			x.Map = ways[x.Map]
			e = x
		}
		out = append(out, e)
	}
	return out, true
}

// ofPacket is where a packet that opens a connection has what the field has of the connection.
func ofPacket(f ruleset.Field) ruleset.Field {
	switch f {
	case ruleset.OriginalSource:
		return ruleset.IPSource
	case ruleset.OriginalSource6:
		return ruleset.IP6Source
	case ruleset.ReplySource:
		return ruleset.IPDestination
	case ruleset.ReplySource6:
		return ruleset.IP6Destination
	}
	return f
}
