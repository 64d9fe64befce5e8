package transition

import (
	"strings"

	"github.com/kithnet/kith/policy/ruleset"
)

// setRole classifies a set by its part in a packet's verdict, which determines how its elements may be updated.
type setRole uint8

const (
	// roleOther is for sets that a packet may read in combination with other changing sets, so that an in-place edit
	// could mix two rulesets. They are updated only by switching to temporary copies.
	roleOther setRole = iota
	// roleIndependent is for sets that can always be edited in place, because both their old and their new elements are
	// safe with any version of the policies.
	roleIndependent
	// roleDispatch is for sets that select a local pod's entry chain by the pod's IP.
	roleDispatch
	// roleIdentityMap is for maps from IPs to identity numbers.
	roleIdentityMap
	// roleIdentitySet is for a policy chain's sets of identity numbers.
	roleIdentitySet
	// roleGatewayPods is for the sets of pod IPs that EgressGateways select. A packet reads several of them, so a pod
	// that moves between two sets in place could be found in neither.
	roleGatewayPods
)

func roleOf(set ruleset.SetSpec) setRole {
	switch set.Name {
	case ruleset.SetUnblocked, ruleset.SetPods4, ruleset.SetPods6, ruleset.SetSamePod4, ruleset.SetSamePod6,
		ruleset.SetPerPacket4, ruleset.SetPerPacket6, ruleset.MapClientLimits4, ruleset.MapClientLimits6, ruleset.MapServerLimits4, ruleset.MapServerLimits6:
		return roleIndependent
	case ruleset.SetSubjects4, ruleset.SetSubjects6,
		ruleset.SetIsolatedEgress4, ruleset.SetIsolatedEgress6, ruleset.MapEgress4, ruleset.MapEgress6,
		ruleset.SetIsolatedIngress4, ruleset.SetIsolatedIngress6, ruleset.MapIngress4, ruleset.MapIngress6,
		ruleset.MapUntracked4, ruleset.MapUntracked6:
		return roleDispatch
	}
	switch {
	case isPathMTUObject(set.Name):
		return roleIndependent
	case ruleset.IsGatewayPodSet(set.Name):
		return roleGatewayPods
	case isIdentityMap(set):
		return roleIdentityMap
	case isIdentitySet(set):
		return roleIdentitySet
	}
	return roleOther
}

// isPolicyChain reports whether a chain holds the rules of policies. It excludes the fixed chains such as in_isolated,
// which have the same name prefixes.
func isPolicyChain(name string) bool {
	_, _, ok := ruleset.ParseChainName(name)
	return ok && !strings.Contains(name, "_isolated")
}

// isIndependentChain reports whether a chain's rules may always be replaced in place, whatever else changes. That is
// true for the chains of the fast path, of connection rate limits and of confirmed path MTUs.
func isIndependentChain(name string) bool {
	return isFastPathChain(name) || isPathMTUObject(name) || isRateLimitChain(name)
}

func isRateLimitChain(name string) bool { return name == "makers" || strings.HasPrefix(name, "limit_") }

func isFastPathChain(name string) bool {
	switch name {
	case ruleset.ChainFastPath, ruleset.ChainMarkEgress, ruleset.ChainMarkIngress, ruleset.ChainRecheckForward, ruleset.ChainRecheckOutput:
		return true
	}
	return false
}

func isPathMTUObject(name string) bool {
	return strings.HasPrefix(name, ruleset.ChainConfirmedMTU4) || strings.HasPrefix(name, ruleset.ChainConfirmedMTU6)
}
