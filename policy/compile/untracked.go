package compile

import (
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/ruleset"
)

// appliesToOwnNode reports whether the chain also evaluates traffic from a pod to the node that it runs on. Only
// ClusterNetworkPolicy egress chains do.
func (ch *policyChain) appliesToOwnNode() bool {
	return ch.direction == policy.Egress && ch.tier != policy.NetworkPolicy
}

// withUntrackedVariant returns the nftables chain for ch. If ch also evaluates traffic to the local node, the result
// includes a second version of the chain, for packets that bypass conntrack.
func (ch *policyChain) withUntrackedVariant() []ruleset.Chain {
	c := ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: ch.name}, Rules: ch.rules()}
	if !ch.appliesToOwnNode() {
		return []ruleset.Chain{c}
	}
	untrackedMaps := map[string]string{}
	for _, x := range ch.groups {
		if x.dispatch != nil {
			untrackedMaps[x.dispatch.mapName] = x.dispatch.untrackedMapName
		}
	}
	return []ruleset.Chain{c, untrackedVariant(c, untrackedMaps)}
}

// addUntrackedVariant adds a second verdict map and copies of the dispatch chains for untracked packets.
func (d *portDispatch) addUntrackedVariant(b *groupBuilder, keys []ruleset.Key, values []ruleset.Value) {
	for _, c := range slices.Clone(d.chains) {
		d.chains = append(d.chains, untrackedVariant(c, nil))
	}
	values = slices.Clone(values)
	for i := range values {
		values[i].Verdict.Chain += base.UntrackedSuffix
	}
	d.untrackedMapName = b.compiler.lists.acquire(ruleset.ListWays, keys, values)
	b.acquiredLists = append(b.acquiredLists, d.untrackedMapName)
}

// untrackedVariant returns a copy of c that evaluates untracked packets. untrackedMaps gives the replacement for each
// port dispatch map.
func untrackedVariant(c ruleset.Chain, untrackedMaps map[string]string) ruleset.Chain {
	out := ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: c.Name + base.UntrackedSuffix}}
	for _, r := range c.Rules {
		if es, ok := untrackedExprs(r.Exprs, untrackedMaps); ok {
			out.Rules = append(out.Rules, ruleset.Rule{Exprs: es, Comment: r.Comment})
		}
	}
	return out
}

// untrackedExprs rewrites a rule's expressions to use packet fields instead of conntrack fields. It returns false if
// the rule cannot match the first packet of a connection, because it is for replies, ICMP errors or established
// connections.
func untrackedExprs(es []ruleset.Expr, untrackedMaps map[string]string) ([]ruleset.Expr, bool) {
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
				x.Fields[i] = packetField(f)
			}
			e = x
		case ruleset.VerdictMap:
			x.Map = untrackedMaps[x.Map]
			e = x
		case ruleset.Verdict:
			if isDomainChain(x.Chain) {
				x.Chain += base.UntrackedSuffix
			}
			e = x
		}
		out = append(out, e)
	}
	return out, true
}

// packetField returns the packet field that corresponds to a conntrack field in the first packet of a connection.
func packetField(f ruleset.Field) ruleset.Field {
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
