package base

import (
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// chainUntracked handles packets that other software exempts from conntrack, as NodeLocal DNSCache does. An untracked
// packet from a pod to its own node is evaluated like the first packet of a connection, by its own IPs and ports. One
// from the node to its pods always passes. For a forwarded one it is unknown whether it is a request or a reply, so it
// is dropped if a policy selects either pod: see NoConnectionChains.
const chainUntracked = "untracked"

// UntrackedSuffix is appended to a chain's name for its variant that evaluates untracked packets.
const UntrackedSuffix = "_untracked"

func untrackedChain() ruleset.Chain {
	return rule.RegularChain(chainUntracked, untrackedDispatcher().entryRules())
}
