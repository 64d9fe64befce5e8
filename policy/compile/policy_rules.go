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

// groupRules returns the rules that rulesOf builds for each of the chain's groups. They match on the peer, which is the
// client for ingress, and the server after DNAT for egress. They expect the calling chain to have stored the peer's
// identity number in the packet's priority field.
func (ch *policyChain) groupRules(rulesOf func(*ruleGroup) []ruleset.Rule) (rs []ruleset.Rule) {
	for _, x := range ch.groups {
		rs = append(rs, rulesOf(x)...)
		if ch.labels == newestLabels && x.action == policy.Accept {
			rs = append(rs, returnIfAccepted())
		}
	}
	return rs
}

// hairpinRules returns the rules by which a NetworkPolicy always lets a pod connect to itself. That is rare, so they
// follow the groups' rules.
func (ch *policyChain) hairpinRules() []ruleset.Rule {
	if ch.tier != policy.NetworkPolicy {
		return nil
	}
	return []ruleset.Rule{
		rule.Goto(ch.acceptChainName(), rule.InSet(ruleset.SetSamePod4, ruleset.OriginalSource, ruleset.ReplySource)),
		rule.Goto(ch.acceptChainName(), rule.InSet(ruleset.SetSamePod6, ruleset.OriginalSource6, ruleset.ReplySource6)),
	}
}

// isolationRules returns the drop that ends a NetworkPolicy chain. Chains of the other tiers return to the caller.
func (ch *policyChain) isolationRules() []ruleset.Rule {
	if ch.tier != policy.NetworkPolicy {
		return nil
	}
	return ch.denyRules(ch.policies)
}

// acceptChainName returns the fixed chain to which this chain sends accepted packets.
func (ch *policyChain) acceptChainName() string {
	if ch.labels == newestLabels {
		return base.ChainFirstPassAccept
	}
	if ch.direction == policy.Ingress {
		return base.ChainIngressAccept
	}
	return base.ChainEgressAccept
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
	ipv4, ipv6     bool // whether packets of this kind occur in IPv4 and in IPv6
}

// packetKinds returns the kinds of packet that belong to a connection: the original and reply directions, and related
// ICMP and ICMPv6 errors. Policies give all of them the verdict of the connection.
func packetKinds() []packetKind {
	return []packetKind{
		{match: ruleset.Direction{Of: ruleset.Original}, protocol: ruleset.L4Proto, port: ruleset.DestinationPort, ipv4: true, ipv6: true},
		// IPVS gives the replies of a server on the node the Service's port before the output chain sees them.
		{match: ruleset.Direction{Of: ruleset.Reply}, protocol: ruleset.ConnProtocol, port: ruleset.ServerPort, ipv4: true, ipv6: true},
		{match: ruleset.Protocol{Number: 1}, protocol: ruleset.ConnProtocol, port: ruleset.ServerPort, ipv4: true},
		{match: ruleset.Protocol{Number: 58}, protocol: ruleset.ConnProtocol, port: ruleset.ServerPort, ipv6: true},
	}
}

// rules returns the nftables rules of the group. peer4 and peer6 are the fields with the peer's IP.
func (g *ruleGroup) rules(peer4, peer6 ruleset.Field) []ruleset.Rule {
	if g.matchesAll {
		return []ruleset.Rule{g.actionRule()}
	}
	var rs []ruleset.Rule
	in := func(set string, f ruleset.Field) {
		if set != "" {
			rs = append(rs, g.actionRule(rule.InSet(set, f)))
		}
	}
	in(g.setName(ruleset.SuffixAnyPort), ruleset.Priority)
	in(g.addrLists.ipv4, peer4)
	in(g.addrLists.ipv6, peer6)
	for _, v := range packetKinds() {
		rs = append(rs, g.portRules(v, peer4, peer6)...)
	}
	for _, r := range g.domainRules {
		rs = append(rs, rule.Jump(r.firstChain))
	}
	return rs
}

// portRules returns the group's rules that match on a port, for one kind of packet. For a portClass, the port is
// checked before the peer, because classes rarely share ports, so the port lookup rules out most packets.
func (g *ruleGroup) portRules(v packetKind, peer4, peer6 ruleset.Field) []ruleset.Rule {
	var rs []ruleset.Rule
	in := func(set string, f ruleset.Field) {
		if set != "" && v.canHaveField(f) {
			rs = append(rs, g.actionRule(v.match, rule.InSet(set, f, v.protocol, v.port)))
		}
	}
	in(g.setName(ruleset.SuffixPort), ruleset.Priority)
	in(g.addrPortLists.ipv4, peer4)
	in(g.setName(ruleset.SuffixNamedPort4), peer4)
	in(g.addrPortLists.ipv6, peer6)
	in(g.setName(ruleset.SuffixNamedPort6), peer6)
	if g.anyPeerPortList != "" {
		rs = append(rs, g.actionRule(v.matchPorts(g.anyPeerPortList)...))
	}
	if g.dispatch != nil {
		return append(rs, rule.New(v.match, ruleset.VerdictMap{Fields: []ruleset.Field{v.port, v.protocol}, Map: g.dispatch.mapName}))
	}
	for _, c := range g.portClasses {
		for _, peer := range c.peerLookups(g.setNamePrefix, peer4, peer6) {
			if v.canHaveField(peer.Fields[0]) {
				rs = append(rs, g.actionRule(append(v.matchPorts(c.portListName), peer)...))
			}
		}
	}
	return rs
}

// matchPorts returns the expressions that match packets of this kind whose server port is in the named list.
func (k packetKind) matchPorts(ports string) []ruleset.Expr {
	return []ruleset.Expr{k.match, rule.InSet(ports, k.port, k.protocol)}
}

// canHaveField reports whether packets of this kind can contain the field. It is false only for an address field of the
// other IP family.
func (k packetKind) canHaveField(f ruleset.Field) bool {
	switch f.Type() {
	case ruleset.TypeIPv4Addr:
		return k.ipv4
	case ruleset.TypeIPv6Addr:
		return k.ipv6
	}
	return true
}

// setName returns the full name of the group's set with the given suffix, or "" if the group has no such set.
func (g *ruleGroup) setName(suffix string) string {
	if _, ok := g.setSuffixes[suffix]; !ok {
		return ""
	}
	return g.setNamePrefix + suffix
}

func (g *ruleGroup) selectsPods() bool {
	return g.setName(ruleset.SuffixAnyPort) != "" || g.setName(ruleset.SuffixPort) != "" || slices.ContainsFunc(g.portClasses, func(c portClass) bool { return c.identitySetSuffix != "" })
}

// peerLookups returns one lookup for each set of the class's peers (identities, IPv4 and IPv6 ranges). A peer belongs
// to the class if any lookup matches.
func (c portClass) peerLookups(prefix string, peer4, peer6 ruleset.Field) []ruleset.Lookup {
	var out []ruleset.Lookup
	if c.identitySetSuffix != "" {
		out = append(out, rule.InSet(prefix+c.identitySetSuffix, ruleset.Priority))
	}
	if c.classAddrLists.ipv4 != "" {
		out = append(out, rule.InSet(c.classAddrLists.ipv4, peer4))
	}
	if c.classAddrLists.ipv6 != "" {
		out = append(out, rule.InSet(c.classAddrLists.ipv6, peer6))
	}
	return out
}

// actionRule returns a rule that applies the group's action to packets that match all of es. Denied packets end at a
// counted drop rule whose comment lists the group's policies.
func (g *ruleGroup) actionRule(es ...ruleset.Expr) ruleset.Rule {
	switch g.action {
	case policy.Deny:
		if g.denyChain != nil {
			return rule.Goto(g.denyChain.Name, es...)
		}
		return policyDropRule(g.policies, es...)
	case policy.Pass:
		return rule.New(append(es, ruleset.Verdict{Kind: ruleset.Return})...)
	}
	return rule.Goto(g.acceptChain, es...)
}

// policyDropRule returns a drop rule whose comment lists the given policies. The comment's format must not change: the
// names of port dispatch chains contain a hash of their rules, including this comment.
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
