package compile

import (
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// chainUntracked handles packets that other software exempts from conntrack, as NodeLocal DNSCache does. An untracked
// packet from a pod to its own node is evaluated like the first packet of a connection, by its own IPs and ports. One
// from the node to its pods always passes. For a forwarded one it is unknown whether it is a request or a reply, so it
// is dropped if a policy selects either pod: see noConnectionChains.
const untracked = "untracked"

// untrackedSuffix is appended to a chain's name for its variant that evaluates untracked packets.
const forUntracked = "_untracked"

func untrackedChain() ruleset.Chain {
	return regular(untracked, untrackedDispatcher().enter())
}

// appliesToOwnNode reports whether the chain also evaluates traffic from its pods to their own node, as
// ClusterNetworkPolicy egress rules do.
func (ch *chain) meetsNode() bool {
	return ch.direction == policy.Egress && ch.tier != policy.NetworkPolicy
}

// withUntrackedVariant returns the nftables chain for ch and, if it applies to the pod's own node, its variant for
// untracked packets.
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

// addUntrackedVariant adds a second verdict map and copies of the dispatch chains for untracked packets.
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

// untrackedVariant returns a copy of c that evaluates untracked packets. untrackedMaps gives the replacement for each
// port dispatch map.
func withoutConnections(c ruleset.Chain, ways map[string]string) ruleset.Chain {
	out := ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: c.Name + forUntracked}}
	for _, r := range c.Rules {
		if es, ok := withoutConnection(r.Exprs, ways); ok {
			out.Rules = append(out.Rules, ruleset.Rule{Exprs: es, Comment: r.Comment})
		}
	}
	return out
}

// untrackedExprs rewrites a rule's expressions to use packet fields instead of conntrack fields. It returns false if
// the rule cannot match the first packet of a connection, because it is for replies, ICMP errors or established
// connections.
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

// packetField returns the packet field that corresponds to a conntrack field in the first packet of a connection.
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
