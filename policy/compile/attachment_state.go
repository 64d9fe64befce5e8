package compile

import (
	"slices"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

// attachmentState is an Attachment together with the chains and elements that it contributes to the ruleset.
type attachmentState struct {
	Attachment
	ingress, egress tierChains
	switchovers     []switchover // upcoming changes of ingress and egress due to scheduled policies
	sharedChains    []string     // the entry chains and timed chains that it holds a reference to
	elements        []ruleset.ElementChange
}

// tierChains holds the policy chains for one direction of a pod's traffic. Either may be nil.
type tierChains struct {
	admin             *policyChain
	networkOrBaseline *policyChain // the NetworkPolicy chain, or the Baseline chain if there is none
}

// switchover holds the chains that apply to an attachment from a given time on.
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

func isSubject(ingress, egress tierChains) bool { return ingress.hasPolicy() || egress.hasPolicy() }

// atAnyTime reports whether pred is true for the attachment's current chains, or for those after any scheduled
// switchover.
func (a *attachmentState) atAnyTime(pred func(ingress, egress tierChains) bool) bool {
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
