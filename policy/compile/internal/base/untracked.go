package base

import (
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// chainUntracked handles packets that other software exempts from conntrack, as NodeLocal DNSCache does.
//   - A packet from a pod to its own node is evaluated like the first packet of a connection, by its own IPs and ports.
//   - A packet from the node to a local pod always passes.
//   - A forwarded packet could be a request or a reply, so NoConnectionChains drop it if a policy selects either pod.
const chainUntracked = "untracked"

// UntrackedSuffix is appended to a chain's name for its variant that evaluates untracked packets.
const UntrackedSuffix = "_untracked"

func untrackedChain() ruleset.Chain {
	return rule.RegularChain(chainUntracked, untrackedDispatcher().entryRules())
}
