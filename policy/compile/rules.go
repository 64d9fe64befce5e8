package compile

import (
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// maxCommentLen is the maximum length of a rule comment, in bytes.
const maxComment = 127

// rules returns the chain's rules. They match the peer: the client for ingress, and the server after DNAT for egress.
// The entry chain has loaded the peer's identity into the packet's priority. A NetworkPolicy chain ends with a drop,
// and the other tiers return.
func (ch *chain) rules() []ruleset.Rule {
	other4, other6 := ch.others()
	var rs []ruleset.Rule
	for _, x := range ch.contents {
		rs = append(rs, x.rules(other4, other6)...)
	}
	if ch.tier == policy.NetworkPolicy {
		// A pod may always connect to itself. That is rare, so it is checked last.
		rs = append(rs,
			to(ch.accepts(), isIn(ruleset.SetSelf4, ruleset.OriginalSource, ruleset.ReplySource)),
			to(ch.accepts(), isIn(ruleset.SetSelf6, ruleset.OriginalSource6, ruleset.ReplySource6)))
		rs = append(rs, ch.deny(ch.policies)...)
	}
	return rs
}

// acceptChainName returns the fixed chain to which this chain sends accepted packets.
func (ch *chain) accepts() string {
	if ch.direction == policy.Ingress {
		return admitted
	}
	return allowed
}

// peerIPFields returns the conntrack fields with the peer's IP: the server's for egress, and the client's for ingress.
func (ch *chain) others() (four, six ruleset.Field) {
	if ch.direction == policy.Egress {
		return ruleset.ReplySource, ruleset.ReplySource6
	}
	return ruleset.OriginalSource, ruleset.OriginalSource6
}

// packetKind describes one kind of packet of a connection: how to match it, and which fields hold the protocol and the
// server's port.
type view struct {
	when           ruleset.Expr
	protocol, port ruleset.Field
	four, six      bool // the IP families in which it occurs
}

// packetKinds returns the kinds of packet that belong to a connection: the original and reply directions, and related
// ICMP and ICMPv6 errors. Policies give all of them the verdict of the connection.
func views() []view {
	return []view{
		{ruleset.Direction{Of: ruleset.Original}, ruleset.L4Proto, ruleset.DestinationPort, true, true},
		{ruleset.Direction{Of: ruleset.Reply}, ruleset.L4Proto, ruleset.SourcePort, true, true},
		{ruleset.Protocol{Number: 1}, ruleset.ConnProtocol, ruleset.ServerPort, true, false},
		{ruleset.Protocol{Number: 58}, ruleset.ConnProtocol, ruleset.ServerPort, false, true},
	}
}

// rules returns the nftables rules of the group. peer4 and peer6 are the fields with the peer's IP.
func (x *content) rules(other4, other6 ruleset.Field) []ruleset.Rule {
	if x.open {
		return []ruleset.Rule{x.act()}
	}
	var rs []ruleset.Rule
	in := func(set string, f ruleset.Field) {
		if set != "" {
			rs = append(rs, x.act(isIn(set, f)))
		}
	}
	in(x.set(ruleset.SetAny), ruleset.Priority)
	in(x.nets.four, other4)
	in(x.nets.six, other6)
	for _, v := range views() {
		rs = append(rs, x.portRules(v, other4, other6)...)
	}
	for _, r := range x.byName {
		rs = append(rs, r.rules(x)...)
	}
	return rs
}

// portRules returns the group's rules that match a port, for one kind of packet. A class's port is checked before its
// peers, because classes rarely share ports.
func (x *content) portRules(v view, other4, other6 ruleset.Field) []ruleset.Rule {
	var rs []ruleset.Rule
	in := func(set string, f ruleset.Field) {
		if set != "" && v.sees(f) {
			rs = append(rs, x.act(v.when, isIn(set, f, v.protocol, v.port)))
		}
	}
	in(x.set(ruleset.SetPort), ruleset.Priority)
	in(x.blocks.four, other4)
	in(x.set(ruleset.SetName4), other4)
	in(x.blocks.six, other6)
	in(x.set(ruleset.SetName6), other6)
	if x.openings != "" {
		rs = append(rs, x.act(v.in(x.openings)...))
	}
	if x.ways != nil {
		return append(rs, rule(v.when, ruleset.VerdictMap{Fields: []ruleset.Field{v.port, v.protocol}, Map: x.ways.ports}))
	}
	for _, c := range x.classes {
		for _, peer := range c.peers(x.prefix, other4, other6) {
			if v.sees(peer.Fields[0]) {
				rs = append(rs, x.act(append(v.in(c.ports), peer)...))
			}
		}
	}
	return rs
}

// matchPorts returns the expressions that match packets of this kind whose server port is in the named list.
func (v view) in(ports string) []ruleset.Expr {
	return []ruleset.Expr{v.when, isIn(ports, v.port, v.protocol)}
}

// hasField reports whether packets of this kind can be of the field's IP family.
func (v view) sees(f ruleset.Field) bool {
	switch f.Type() {
	case ruleset.TypeIPv4Addr:
		return v.four
	case ruleset.TypeIPv6Addr:
		return v.six
	}
	return true
}

// setName returns the full name of the group's set with the given suffix, or "" if the group has no such set.
func (x *content) set(set string) string {
	if _, ok := x.sets[set]; !ok {
		return ""
	}
	return x.prefix + set
}

func (x *content) namesPods() bool {
	return x.set(ruleset.SetAny) != "" || x.set(ruleset.SetPort) != "" || slices.ContainsFunc(x.classes, func(c class) bool { return c.pods != "" })
}

// peerLookups returns the alternative lookups that match the class's peers.
func (c class) peers(prefix string, other4, other6 ruleset.Field) []ruleset.Lookup {
	var out []ruleset.Lookup
	if c.pods != "" {
		out = append(out, isIn(prefix+c.pods, ruleset.Priority))
	}
	if c.nets.four != "" {
		out = append(out, isIn(c.nets.four, other4))
	}
	if c.nets.six != "" {
		out = append(out, isIn(c.nets.six, other6))
	}
	return out
}

// actionRule returns a rule that applies the group's action to packets that match es. A denial is counted by a rule
// whose comment names the policies.
func (x *content) act(es ...ruleset.Expr) ruleset.Rule {
	switch x.action {
	case policy.Deny:
		if x.denied != nil {
			return to(x.denied.Name, es...)
		}
		return dropFor(x.policies, es...)
	case policy.Pass:
		return rule(append(es, ruleset.Verdict{Kind: ruleset.Return})...)
	}
	return to(x.accepts, es...)
}

// policyDropRule returns a drop rule whose comment names the given policies.
func dropFor(policies []policy.Name, es ...ruleset.Expr) ruleset.Rule {
	r := drop(es...)
	r.Comment = comment(policies)
	return r
}

func comment(policies []policy.Name) string {
	var b strings.Builder
	for i, p := range policies {
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(p.String())
		if b.Len() >= maxComment {
			break
		}
	}
	return b.String()[:min(b.Len(), maxComment)]
}

// baseChain returns a chain that is attached to a netfilter hook.
func base(name string, at ruleset.Hook, rules []ruleset.Rule) ruleset.Chain {
	return ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: name, Hook: &at}, Rules: rules}
}

// regularChain returns a chain that is reached only by jump or goto.
func regular(name string, rules []ruleset.Rule) ruleset.Chain {
	return ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: name}, Rules: rules}
}

func rule(es ...ruleset.Expr) ruleset.Rule { return ruleset.Rule{Exprs: es} }

func to(chain string, es ...ruleset.Expr) ruleset.Rule {
	return ruleset.Rule{Exprs: append(es, ruleset.Verdict{Kind: ruleset.Goto, Chain: chain})}
}

func call(chain string, es ...ruleset.Expr) ruleset.Rule {
	return ruleset.Rule{Exprs: append(es, ruleset.Verdict{Kind: ruleset.Jump, Chain: chain})}
}

func accept(es ...ruleset.Expr) ruleset.Rule {
	return ruleset.Rule{Exprs: append(es, ruleset.Verdict{Kind: ruleset.Accept})}
}

// dropRule returns a rule that counts and drops matching packets. The counters feed the drop metrics.
func drop(es ...ruleset.Expr) ruleset.Rule {
	return ruleset.Rule{Exprs: append(es, ruleset.Counter{}, ruleset.Verdict{Kind: ruleset.Drop})}
}
