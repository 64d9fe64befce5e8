package problems

import "github.com/kithnet/kith/internal/agentapi"

// ReversePathConflict returns the problem of another firewall's rule whose strict reverse path check does not see
// Kith's packet mark. Both the agent and the preflight checks report it.
func ReversePathConflict(rule string) agentapi.Problem {
	return WithDefaults(agentapi.Problem{Code: agentapi.CodeReversePathConflict, Detail: rule + " checks reverse paths without Kith's packet mark"})
}

// IdleLaneConflict returns the problem of such a rule for pod traffic, which it affects only on the lane (WireGuard
// device) that this node does not send on.
func IdleLaneConflict(rule string) agentapi.Problem {
	p := WithCause(ReversePathConflict(rule), agentapi.CauseLimitedEffect)
	p.Effect = "It drops packets on the idle lane, so a key rotation loses packets or waits, and that lane can look stalled."
	return p
}
