package compile

import (
	"slices"
	"time"

	"github.com/kithnet/kith/policy/ruleset"
)

// attachmentState is an Attachment (a local pod's network interface) together with the chains and set elements that it
// adds to the ruleset.
type attachmentState struct {
	Attachment
	podChains
	firstPass        podChains // the chains for the newest labels; empty unless pending labels affect the pod
	sharedChainNames []string  // names of the reference-counted chains (tiers_…, timed_…) that the attachment uses
	elements         []ruleset.ElementChange
	closing          closingState
}

// podChains holds a pod's policy chains for one version of the labels.
type podChains struct {
	ingress, egress tierChains
	// upcoming changes to the ingress and egress chains, as scheduled policies start or expire
	switchovers []switchover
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

// hasPolicy reports whether a current or scheduled policy applies to the pod, in either direction and pass.
func (a *attachmentState) hasPolicy() bool { return len(a.chains()) > 0 }

// hasSchedule reports whether the pod's chains will change as a scheduled policy starts or expires.
func (a *attachmentState) hasSchedule() bool {
	return len(a.switchovers)+len(a.firstPass.switchovers) > 0
}

// chains returns the attachment's current and scheduled policy chains, once for each reference that it holds.
func (a *attachmentState) chains() []*policyChain {
	return a.firstPass.appendTo(a.podChains.appendTo(nil))
}

func (c podChains) appendTo(all []*policyChain) []*policyChain {
	all = append(all, c.ingress.admin, c.ingress.networkOrBaseline, c.egress.admin, c.egress.networkOrBaseline)
	for _, t := range c.switchovers {
		all = append(all, t.ingress.admin, t.ingress.networkOrBaseline, t.egress.admin, t.egress.networkOrBaseline)
	}
	return slices.DeleteFunc(all, func(ch *policyChain) bool { return ch == nil })
}
