package compile

import (
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// maxComment is what the kernel keeps of a rule's comment.
const maxComment = 127

// rules returns the chain's rules. They match the peer: the client for ingress, and the server after DNAT for egress. The entry chain
// has loaded the peer's identity into the packet's priority. A NetworkPolicy chain ends with a drop, and the other tiers return.
func (ch *chain) rules() []ruleset.Rule {
	other4, other6 := ch.others()
	var rs []ruleset.Rule
	for _, x := range ch.contents {
		rs = append(rs, x.rules(other4, other6)...)
	}
	if ch.tier == policy.NetworkPolicy {
		// A pod may always reach itself: asked last, since it seldom does.
		rs = append(rs,
			to(ch.accepts(), isIn(ruleset.SetSelf4, ruleset.OriginalSource, ruleset.ReplySource)),
			to(ch.accepts(), isIn(ruleset.SetSelf6, ruleset.OriginalSource6, ruleset.ReplySource6)))
		rs = append(rs, ch.deny(ch.policies)...)
	}
	return rs
}

// accepts returns the chain in which the connections end that this chain accepts.
func (ch *chain) accepts() string {
	if ch.direction == policy.Ingress {
		return admitted
	}
	return allowed
}

// others are where the other end's address stands.
func (ch *chain) others() (four, six ruleset.Field) {
	if ch.direction == policy.Egress {
		return ruleset.ReplySource, ruleset.ReplySource6
	}
	return ruleset.OriginalSource, ruleset.OriginalSource6
}

// view is where a packet has the server's port, and by what it is known to be such a packet.
type view struct {
	when           ruleset.Expr
	protocol, port ruleset.Field
	four, six      bool // of which families it can be
}

// views are the packets that belong to a connection: those of each direction, and the ICMP errors that speak of it. Policy
// decides all of them as the connection.
func views() []view {
	return []view{
		{ruleset.Direction{Of: ruleset.Original}, ruleset.L4Proto, ruleset.DestinationPort, true, true},
		{ruleset.Direction{Of: ruleset.Reply}, ruleset.L4Proto, ruleset.SourcePort, true, true},
		{ruleset.Protocol{Number: 1}, ruleset.ConnProtocol, ruleset.ServerPort, true, false},
		{ruleset.Protocol{Number: 58}, ruleset.ConnProtocol, ruleset.ServerPort, false, true},
	}
}

// rules is the look-ups of a content.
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

// portRules is the look-ups that ask for a port. The port of a class is asked for first: it is seldom one of another class.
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

// in matches the packets of the view whose port is in a list.
func (v view) in(ports string) []ruleset.Expr {
	return []ruleset.Expr{v.when, isIn(ports, v.port, v.protocol)}
}

// sees says whether packets of the view can have the field.
func (v view) sees(f ruleset.Field) bool {
	switch f.Type() {
	case ruleset.TypeIPv4Addr:
		return v.four
	case ruleset.TypeIPv6Addr:
		return v.six
	}
	return true
}

// set is the name of one of the content's sets, empty when it does not have it.
func (x *content) set(set string) string {
	if _, ok := x.sets[set]; !ok {
		return ""
	}
	return x.prefix + set
}

func (x *content) namesPods() bool {
	return x.set(ruleset.SetAny) != "" || x.set(ruleset.SetPort) != "" || slices.ContainsFunc(x.classes, func(c class) bool { return c.pods != "" })
}

// peers are the look-ups of the class, of which one must match beside its ports.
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

// act does with what the expressions match what the content is for. What is denied is counted, under the names of the
// policies.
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

// dropFor drops under the names of policies.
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

// base is a chain that the kernel enters by a hook.
func base(name string, at ruleset.Hook, rules []ruleset.Rule) ruleset.Chain {
	return ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: name, Hook: &at}, Rules: rules}
}

// regular is a chain that only other chains reach.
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

// drop counts too: what is dropped should be seen.
func drop(es ...ruleset.Expr) ruleset.Rule {
	return ruleset.Rule{Exprs: append(es, ruleset.Counter{}, ruleset.Verdict{Kind: ruleset.Drop})}
}
