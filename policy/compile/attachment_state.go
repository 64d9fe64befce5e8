package compile

import (
	"slices"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// attachmentState is an Attachment (a local pod's network interface) together with the chains and set elements that it
// adds to the ruleset.
type attachmentState struct {
	Attachment
	ingress, egress tierChains
	// upcoming changes to the ingress and egress chains, as scheduled policies start or expire
	switchovers      []switchover
	sharedChainNames []string // names of the reference-counted chains (tiers_…, timed_…) that the attachment uses
	elements         []ruleset.ElementChange
}

// tierChains holds the policy chains for one direction of a pod's traffic. Either may be nil.
type tierChains struct {
	admin             *policyChain
	networkOrBaseline *policyChain // the NetworkPolicy chain, or the Baseline chain if there is none
}

// switchover is a scheduled change of a pod's policies: the time of the change, and the chains that apply from then on.
type switchover struct {
	at              time.Time
	ingress, egress tierChains
}

func (c tierChains) hasPolicy() bool { return c.admin != nil || c.networkOrBaseline != nil }

// baselineChain returns the chain of the Baseline tier, or nil if there is none or NetworkPolicies override it.
func (c tierChains) baselineChain() *policyChain {
	if c.networkOrBaseline == nil || c.networkOrBaseline.tier != policy.Baseline {
		return nil
	}
	return c.networkOrBaseline
}

// hasAnyPolicy reports whether a policy applies to the pod in either direction.
func hasAnyPolicy(ingress, egress tierChains) bool { return ingress.hasPolicy() || egress.hasPolicy() }

// holdsNowOrLater reports whether pred is true for the attachment's current chains, or for the chains after any
// scheduled policy change.
func (a *attachmentState) holdsNowOrLater(pred func(ingress, egress tierChains) bool) bool {
	return pred(a.ingress, a.egress) || slices.ContainsFunc(a.switchovers, func(t switchover) bool { return pred(t.ingress, t.egress) })
}

// chains returns the attachment's current and scheduled policy chains. Entries may be nil.
func (a *attachmentState) chains() []*policyChain {
	all := []*policyChain{a.ingress.admin, a.ingress.networkOrBaseline, a.egress.admin, a.egress.networkOrBaseline}
	for _, t := range a.switchovers {
		all = append(all, t.ingress.admin, t.ingress.networkOrBaseline, t.egress.admin, t.egress.networkOrBaseline)
	}
	return all
}
