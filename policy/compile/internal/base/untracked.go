package base

import (
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// chainUntracked handles packets that other software exempts from conntrack, as NodeLocal DNSCache does.
//   - A packet from a pod to its own node is evaluated like the first packet of a connection, by its own IPs and ports.
//   - A packet from the node to a local pod always passes.
//   - A forwarded packet could be a request or a reply, so NoConntrackChains drop it if a policy selects either pod.
//
// The chain also gets redirected DNS, so that the chains for traffic between nodes need no rule for the dialed address.
const chainUntracked = "untracked"

// UntrackedSuffix is appended to a chain's name for its variant that evaluates untracked packets.
const UntrackedSuffix = "_untracked"

func untrackedChain() ruleset.Chain {
	return rule.RegularChain(chainUntracked, append(untrackedDispatcher().entryRules(), dropFromBlockedVeth()))
}

// redirectedDNSRule returns the rule that sends DNS which the node has redirected to a loopback address to
// chainUntracked. See policy.EffectiveDestination.
func redirectedDNSRule() ruleset.Rule {
	return rule.Goto(chainUntracked, ruleset.HasDNAT{}, rule.InSet(ruleset.SetLoopback, ruleset.ReplySource),
		rule.InSet(ruleset.SetDNSPorts, ruleset.ConnProtocol, ruleset.OriginalDestinationPort))
}
