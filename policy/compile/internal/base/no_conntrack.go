package base

import (
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// KernelFeatures lists the optional features of the kernel that the fixed chains use.
type KernelFeatures struct {
	CanReset bool // rules can reject with a TCP RST
}

// NoConntrackChains returns the chains for packets without a usable conntrack entry. Without an entry it is unknown
// which side is the client, so policies cannot evaluate such a packet, and it is dropped if a policy selects its source
// or destination pod. Untracked packets between a pod and its own node are the exception: see chainUntracked.
//
// A TCP segment in state new that is not a SYN belongs to a connection that conntrack has lost. If the kernel supports
// it, the sender gets a RST so that it does not wait forever (RFC 9293 §3.10.7.1). Invalid packets get no RST: they may
// belong to an open connection, as a late segment does, and a RST would terminate it.
func NoConntrackChains(kernel KernelFeatures) []ruleset.Chain {
	withOwnNode := []ruleset.Rule{
		rule.Accept(ruleset.ICMPType{Protocol: 58, Type: icmp6NeighborSolicitation}), rule.Accept(ruleset.ICMPType{Protocol: 58, Type: icmp6NeighborAdvertisement}),
		rule.Goto(chainUntracked, ruleset.State{States: ruleset.StateUntracked}),
		// The node's invalid packets pass, because its ICMP errors for untracked packets are among them.
		dropNoConntrackEntry(rule.InSet(ruleset.SetIsolatedEgress4, ruleset.IPSource)),
		dropNoConntrackEntry(rule.InSet(ruleset.SetIsolatedEgress6, ruleset.IP6Source)),
	}
	return []ruleset.Chain{
		rule.RegularChain(chainHostNoConntrack, withOwnNode),
		rule.RegularChain(chainForwardNoConntrack, sourceOrDestinationRules(dropNoConntrackEntry, ruleset.SetSubjects4, ruleset.SetSubjects6)),
		rule.RegularChain(chainHostLostTCP, sourceOrDestinationRules(kernel.resetOrDrop, ruleset.SetIsolatedEgress4, ruleset.SetIsolatedEgress6)),
		rule.RegularChain(chainForwardLostTCP, sourceOrDestinationRules(kernel.resetOrDrop, ruleset.SetSubjects4, ruleset.SetSubjects6)),
	}
}

// resetOrDrop returns a rule that rejects matching packets with a TCP RST, or drops them if the kernel cannot send one.
func (k KernelFeatures) resetOrDrop(es ...ruleset.Expr) ruleset.Rule {
	if !k.CanReset {
		return dropNoConntrackEntry(es...)
	}
	exprs := append(append([]ruleset.Expr{ruleset.Protocol{Number: 6}}, es...), ruleset.Counter{}, ruleset.Reset{})
	return ruleset.Rule{Exprs: exprs, Comment: NoConntrackEntry}
}

func dropNoConntrackEntry(es ...ruleset.Expr) ruleset.Rule { return rule.Drop(NoConntrackEntry, es...) }

// sourceOrDestinationRules applies action to packets whose source or destination IP is in set4 or set6.
func sourceOrDestinationRules(action func(...ruleset.Expr) ruleset.Rule, set4, set6 string) []ruleset.Rule {
	return []ruleset.Rule{
		action(rule.InSet(set4, ruleset.IPSource)), action(rule.InSet(set4, ruleset.IPDestination)),
		action(rule.InSet(set6, ruleset.IP6Source)), action(rule.InSet(set6, ruleset.IP6Destination)),
	}
}
