package compile

import (
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// hasUntrackedVariant reports whether the chain has a second version, for the packets from a pod to its own node that
// bypass conntrack, and for DNS that the node redirects.
func (ch *policyChain) hasUntrackedVariant() bool { return ch.direction == policy.Egress }

func isUntracked() ruleset.Expr { return ruleset.State{States: ruleset.StateUntracked} }

// withUntrackedVariant returns the nftables chain for ch, followed by its untracked variant if it has one.
func (ch *policyChain) withUntrackedVariant() []ruleset.Chain {
	peer4, peer6 := ch.peerIPFields()
	tracked := ch.groupRules(func(g *ruleGroup) []ruleset.Rule { return g.rules(peer4, peer6) })
	chains := []ruleset.Chain{rule.RegularChain(ch.name, slices.Concat(tracked, ch.hairpinRules(), ch.isolationRules()))}
	if !ch.hasUntrackedVariant() {
		return chains
	}
	untracked := slices.Concat(ch.groupRules((*ruleGroup).untrackedRules), asUntracked(ch.isolationRules(), nil))
	return append(chains, rule.RegularChain(ch.name+base.UntrackedSuffix, untracked))
}

// untrackedRules returns the rules of an egress group for the untracked variant of its chain.
func (g *ruleGroup) untrackedRules() []ruleset.Rule {
	untrackedMaps := map[string]string{}
	if g.dispatch != nil {
		untrackedMaps[g.dispatch.mapName] = g.dispatch.untrackedMapName
	}
	rules := asUntracked(g.rules(ruleset.ReplySource, ruleset.ReplySource6), untrackedMaps)
	if g.matchesAll {
		return rules
	}
	for i, r := range rules { // redirected DNS must not match by the address in its header
		rules[i].Exprs = append([]ruleset.Expr{isUntracked()}, r.Exprs...)
	}
	return append(rules, g.nodeDNSRules()...)
}

// addUntrackedVariant adds a second verdict map and copies of the dispatch chains for untracked packets.
func (d *portDispatch) addUntrackedVariant(b *groupBuilder, keys []ruleset.Key, values []ruleset.Value) {
	for _, c := range slices.Clone(d.chains) {
		d.chains = append(d.chains, untrackedVariant(c))
	}
	values = slices.Clone(values)
	for i := range values {
		values[i].Verdict.Chain += base.UntrackedSuffix
	}
	d.untrackedMapName = b.compiler.lists.acquire(ruleset.ListPortDispatch, keys, values)
	b.acquiredLists = append(b.acquiredLists, d.untrackedMapName)
}

// untrackedVariant returns a copy of a subchain that evaluates untracked packets.
func untrackedVariant(c ruleset.Chain) ruleset.Chain {
	return rule.RegularChain(c.Name+base.UntrackedSuffix, asUntracked(c.Rules, nil))
}

// asUntracked rewrites rules for untracked packets. untrackedMaps gives the replacement for each port dispatch map.
func asUntracked(rules []ruleset.Rule, untrackedMaps map[string]string) (out []ruleset.Rule) {
	for _, r := range rules {
		if es, ok := untrackedExprs(r.Exprs, untrackedMaps); ok {
			out = append(out, ruleset.Rule{Exprs: es, Comment: r.Comment})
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
