package compile

import (
	"slices"
	"strings"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// maxCommentLen is the maximum length of a rule comment, in bytes.
const maxCommentLen = 127

// rules returns the chain's rules. They match the peer: the client for ingress, and the server after DNAT for egress.
// The entry chain has loaded the peer's identity into the packet's priority. A NetworkPolicy chain ends with a drop,
// and the other tiers return.
func (ch *policyChain) rules() []ruleset.Rule {
	peer4, peer6 := ch.peerIPFields()
	var rs []ruleset.Rule
	for _, x := range ch.groups {
		rs = append(rs, x.rules(peer4, peer6)...)
	}
	if ch.tier == policy.NetworkPolicy {
		// A pod may always connect to itself. That is rare, so it is checked last.
		rs = append(rs,
			rule.Goto(ch.acceptChainName(), rule.InSet(ruleset.SetSelf4, ruleset.OriginalSource, ruleset.ReplySource)),
			rule.Goto(ch.acceptChainName(), rule.InSet(ruleset.SetSelf6, ruleset.OriginalSource6, ruleset.ReplySource6)))
		rs = append(rs, ch.denyRules(ch.policies)...)
	}
	return rs
}

// acceptChainName returns the fixed chain to which this chain sends accepted packets.
func (ch *policyChain) acceptChainName() string {
	if ch.direction == policy.Ingress {
		return base.ChainAdmitted
	}
	return base.ChainAllowed
}

// peerIPFields returns the conntrack fields with the peer's IP: the server's for egress, and the client's for ingress.
func (ch *policyChain) peerIPFields() (four, six ruleset.Field) {
	if ch.direction == policy.Egress {
		return ruleset.ReplySource, ruleset.ReplySource6
	}
	return ruleset.OriginalSource, ruleset.OriginalSource6
}

// packetKind describes one kind of packet of a connection: how to match it, and which fields hold the protocol and the
// server's port.
type packetKind struct {
	match          ruleset.Expr
	protocol, port ruleset.Field
	ipv4, ipv6     bool // the IP families in which it occurs
}

// packetKinds returns the kinds of packet that belong to a connection: the original and reply directions, and related
// ICMP and ICMPv6 errors. Policies give all of them the verdict of the connection.
func packetKinds() []packetKind {
	return []packetKind{
		{ruleset.Direction{Of: ruleset.Original}, ruleset.L4Proto, ruleset.DestinationPort, true, true},
		{ruleset.Direction{Of: ruleset.Reply}, ruleset.L4Proto, ruleset.SourcePort, true, true},
		{ruleset.Protocol{Number: 1}, ruleset.ConnProtocol, ruleset.ServerPort, true, false},
		{ruleset.Protocol{Number: 58}, ruleset.ConnProtocol, ruleset.ServerPort, false, true},
	}
}

// rules returns the nftables rules of the group. peer4 and peer6 are the fields with the peer's IP.
func (x *ruleGroup) rules(peer4, peer6 ruleset.Field) []ruleset.Rule {
	if x.matchesAll {
		return []ruleset.Rule{x.actionRule()}
	}
	var rs []ruleset.Rule
	in := func(set string, f ruleset.Field) {
		if set != "" {
			rs = append(rs, x.actionRule(rule.InSet(set, f)))
		}
	}
	in(x.setName(ruleset.SetAny), ruleset.Priority)
	in(x.addrLists.ipv4, peer4)
	in(x.addrLists.ipv6, peer6)
	for _, v := range packetKinds() {
		rs = append(rs, x.portRules(v, peer4, peer6)...)
	}
	for _, r := range x.domainRules {
		rs = append(rs, r.rules(x)...)
	}
	return rs
}

// portRules returns the group's rules that match a port, for one kind of packet. A class's port is checked before its
// peers, because classes rarely share ports.
func (x *ruleGroup) portRules(v packetKind, peer4, peer6 ruleset.Field) []ruleset.Rule {
	var rs []ruleset.Rule
	in := func(set string, f ruleset.Field) {
		if set != "" && v.hasField(f) {
			rs = append(rs, x.actionRule(v.match, rule.InSet(set, f, v.protocol, v.port)))
		}
	}
	in(x.setName(ruleset.SetPort), ruleset.Priority)
	in(x.addrPortLists.ipv4, peer4)
	in(x.setName(ruleset.SetName4), peer4)
	in(x.addrPortLists.ipv6, peer6)
	in(x.setName(ruleset.SetName6), peer6)
	if x.anyPeerPortList != "" {
		rs = append(rs, x.actionRule(v.matchPorts(x.anyPeerPortList)...))
	}
	if x.dispatch != nil {
		return append(rs, rule.New(v.match, ruleset.VerdictMap{Fields: []ruleset.Field{v.port, v.protocol}, Map: x.dispatch.mapName}))
	}
	for _, c := range x.classes {
		for _, peer := range c.peerLookups(x.setPrefix, peer4, peer6) {
			if v.hasField(peer.Fields[0]) {
				rs = append(rs, x.actionRule(append(v.matchPorts(c.portListName), peer)...))
			}
		}
	}
	return rs
}

// matchPorts returns the expressions that match packets of this kind whose server port is in the named list.
func (v packetKind) matchPorts(ports string) []ruleset.Expr {
	return []ruleset.Expr{v.match, rule.InSet(ports, v.port, v.protocol)}
}

// hasField reports whether packets of this kind can be of the field's IP family.
func (v packetKind) hasField(f ruleset.Field) bool {
	switch f.Type() {
	case ruleset.TypeIPv4Addr:
		return v.ipv4
	case ruleset.TypeIPv6Addr:
		return v.ipv6
	}
	return true
}

// setReferencePattern returns the full name of the group's set with the given suffix, or "" if the group has no such
// set.
func (x *ruleGroup) setName(suffix string) string {
	if _, ok := x.setSuffixes[suffix]; !ok {
		return ""
	}
	return x.setPrefix + suffix
}

func (x *ruleGroup) selectsPods() bool {
	return x.setName(ruleset.SetAny) != "" || x.setName(ruleset.SetPort) != "" || slices.ContainsFunc(x.classes, func(c portClass) bool { return c.identitySet != "" })
}

// peerLookups returns the alternative lookups that match the class's peers.
func (c portClass) peerLookups(prefix string, peer4, peer6 ruleset.Field) []ruleset.Lookup {
	var out []ruleset.Lookup
	if c.identitySet != "" {
		out = append(out, rule.InSet(prefix+c.identitySet, ruleset.Priority))
	}
	if c.classAddrLists.ipv4 != "" {
		out = append(out, rule.InSet(c.classAddrLists.ipv4, peer4))
	}
	if c.classAddrLists.ipv6 != "" {
		out = append(out, rule.InSet(c.classAddrLists.ipv6, peer6))
	}
	return out
}

// actionRule returns a rule that applies the group's action to packets that match es. A denial is counted by a rule
// whose comment names the policies.
func (x *ruleGroup) actionRule(es ...ruleset.Expr) ruleset.Rule {
	switch x.action {
	case policy.Deny:
		if x.denyChain != nil {
			return rule.Goto(x.denyChain.Name, es...)
		}
		return policyDropRule(x.policies, es...)
	case policy.Pass:
		return rule.New(append(es, ruleset.Verdict{Kind: ruleset.Return})...)
	}
	return rule.Goto(x.acceptChain, es...)
}

// policyDropRule returns a drop rule whose comment names the given policies. The comment is part of the text that is
// hashed for the name of a port dispatch chain, so its format must not change.
func policyDropRule(policies []policy.Name, es ...ruleset.Expr) ruleset.Rule {
	return rule.Drop(policyNamesComment(policies), es...)
}

func policyNamesComment(policies []policy.Name) string {
	var b strings.Builder
	for i, p := range policies {
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(p.String())
		if b.Len() >= maxCommentLen {
			break
		}
	}
	return b.String()[:min(b.Len(), maxCommentLen)]
}
