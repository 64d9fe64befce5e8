package compile

import "github.com/kithnet/kith/policy/ruleset"

// noConnectionChains returns the chains for packets without a usable conntrack entry. Their client is unknown, so
// policies cannot evaluate them, and they are dropped if a policy selects the source or destination pod. chainUntracked
// is the exception.
//
// A TCP segment in state new that is not a SYN belongs to a connection that conntrack has lost. If the kernel supports
// it, the sender gets a RST so that it does not wait forever (RFC 9293 §3.10.7.1). Invalid packets get no RST: they may
// belong to an open connection, as a late segment does, and a RST would terminate it.
func noConnectionChains(n Network) []ruleset.Chain {
	first := []ruleset.Rule{
		acceptRule(ruleset.ICMPType{Protocol: 58, Type: icmp6NeighborSolicitation}), acceptRule(ruleset.ICMPType{Protocol: 58, Type: icmp6NeighborAdvertisement}),
		gotoRule(chainUntracked, ruleset.State{States: ruleset.StateUntracked}),
	}
	return []ruleset.Chain{
		regularChain(chainUnjudged, append(first, fromOrToRules(dropNoConnection, ruleset.SetCNPEgress4, ruleset.SetCNPEgress6)...)),
		regularChain(chainClosed, fromOrToRules(dropNoConnection, ruleset.SetSubjects4, ruleset.SetSubjects6)),
		regularChain(chainLostOwn, fromOrToRules(n.resetOrDrop, ruleset.SetCNPEgress4, ruleset.SetCNPEgress6)),
		regularChain(chainLost, fromOrToRules(n.resetOrDrop, ruleset.SetSubjects4, ruleset.SetSubjects6)),
	}
}

// resetOrDrop returns a rule that rejects matching packets with a TCP RST, or drops them if the kernel cannot send one.
func (n Network) resetOrDrop(es ...ruleset.Expr) ruleset.Rule {
	if !n.Resets {
		return dropNoConnection(es...)
	}
	exprs := append(append([]ruleset.Expr{ruleset.Protocol{Number: 6}}, es...), ruleset.Counter{}, ruleset.Reset{})
	return ruleset.Rule{Exprs: exprs, Comment: string(NoConnection)}
}

func dropNoConnection(es ...ruleset.Expr) ruleset.Rule { return dropRule(NoConnection, es...) }

// fromOrToRules applies action to packets whose source or destination IP is in set4 or set6.
func fromOrToRules(action func(...ruleset.Expr) ruleset.Rule, set4, set6 string) []ruleset.Rule {
	return []ruleset.Rule{
		action(inSet(set4, ruleset.IPSource)), action(inSet(set4, ruleset.IPDestination)),
		action(inSet(set6, ruleset.IP6Source)), action(inSet(set6, ruleset.IP6Destination)),
	}
}
