package base

import (
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// ChainRateLimits applies connection rate limits. Only the packet that creates a conntrack entry reaches it. It has
// [RateLimitRules] while a limit exists, and is empty otherwise.
const ChainRateLimits = "makers"

// RateLimitRules returns the rules that send new connections to their rate limit before policies evaluate them. The
// server's limit applies only if the client is not a pod, because a pod's connections count against its own limit.
func RateLimitRules() []ruleset.Rule {
	return []ruleset.Rule{
		rule.VerdictMap(ruleset.IPSource, ruleset.MapClientLimits4), rule.VerdictMap(ruleset.IP6Source, ruleset.MapClientLimits6),
		rule.Return(rule.InSet(ruleset.SetCluster4, ruleset.IPSource), rule.NotInSet(ruleset.IPSource, ruleset.SetAllMeshIPs4)),
		rule.Return(rule.InSet(ruleset.SetCluster6, ruleset.IP6Source), rule.NotInSet(ruleset.IP6Source, ruleset.SetAllMeshIPs6)),
		rule.VerdictMap(ruleset.IPDestination, ruleset.MapServerLimits4), rule.VerdictMap(ruleset.IP6Destination, ruleset.MapServerLimits6),
	}
}
