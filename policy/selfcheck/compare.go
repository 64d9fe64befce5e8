package selfcheck

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// checkResult is the outcome of comparing the kernel's rules with the policies for one flow.
type checkResult int

const (
	resultUnknown checkResult = iota // the verdict does not come from a policy, or cannot be determined
	resultMatch
	resultMismatch
)

// compareWithPolicies compares trace, the result of simulating f against the node's nftables rules, with the policies
// of f's local endpoints. It also returns the ingress or egress decision that was compared.
func compareWithPolicies(node string, f policy.Flow, subset policy.Cluster, trace agentapi.NodeTrace) (policy.Decision, checkResult) {
	v := policy.DecideWithPending(subset, f)
	isLocal := func(a netip.Addr) bool {
		return slices.ContainsFunc(subset.Nodes, func(n policy.Node) bool {
			return n.Name == node && slices.ContainsFunc(n.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(a) })
		})
	}
	isKnownPod := func(a netip.Addr) bool {
		return slices.ContainsFunc(subset.Pods, func(p identity.Pod) bool { return slices.Contains(p.Addresses, a) })
	}
	var decisions []policy.Decision
	for _, e := range []struct {
		subject netip.Addr
		policy.Decision
	}{{f.Source, v.Egress}, {f.Destination, v.Ingress}} {
		switch {
		case !isLocal(e.subject):
		case !isKnownPod(e.subject):
			// the pod was deleted, or the IP is the node's own IP in the WireGuard mesh
			return e.Decision, resultUnknown
		default:
			decisions = append(decisions, e.Decision)
		}
	}
	if len(decisions) == 0 {
		return policy.Decision{}, resultUnknown
	}
	if !trace.Accepted {
		_, direction, ok := ruleset.ParseChainName(droppingChain(trace.DroppedBy))
		i := slices.IndexFunc(decisions, func(d policy.Decision) bool { return d.Direction == direction })
		switch {
		case !ok || i < 0:
			return decisions[0], resultUnknown // not dropped by a policy rule; the pod may be terminating
		case decisions[i].Allowed:
			return decisions[i], resultMismatch
		}
		return decisions[i], resultMatch
	}
	for _, d := range decisions {
		switch {
		case d.Allowed:
		case hasDomainRules(subset, d.Direction):
			// a domain name rule may allow the flow, but only the kernel knows which IPs the names resolved to
			return d, resultUnknown
		default:
			return d, resultMismatch
		}
	}
	return decisions[0], resultMatch
}

// droppingChain extracts the nftables chain name from the DroppedBy field of a trace, which has the form "node hook
// chain: rule".
func droppingChain(droppedBy string) string {
	words := strings.Fields(droppedBy)
	if len(words) < 3 {
		return ""
	}
	return strings.TrimSuffix(words[2], ":")
}

func hasDomainRules(subset policy.Cluster, d policy.Direction) bool {
	return slices.ContainsFunc(subset.Policies, func(p policy.Policy) bool {
		return p.RulesFor(d) != nil && slices.ContainsFunc(*p.RulesFor(d), policy.Rule.HasDomainPeer)
	})
}
