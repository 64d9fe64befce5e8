package compile

import (
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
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

func (w tierChains) hasPolicy() bool { return w.admin != nil || w.networkOrBaseline != nil }

// atAnyTime reports whether pred is true for the attachment's current chains, or for those after any scheduled
// switchover.
func (a *attachmentState) atAnyTime(pred func(ingress, egress tierChains) bool) bool {
	return pred(a.ingress, a.egress) || slices.ContainsFunc(a.switchovers, func(t switchover) bool { return pred(t.ingress, t.egress) })
}

func isSubject(ingress, egress tierChains) bool { return ingress.hasPolicy() || egress.hasPolicy() }

// baselineChain returns the chain of the Baseline tier, or nil if there is none or NetworkPolicies override it.
func (w tierChains) baselineChain() *policyChain {
	if w.networkOrBaseline == nil || w.networkOrBaseline.tier != policy.Baseline {
		return nil
	}
	return w.networkOrBaseline
}

// repinAddresses binds each address to the pod of the attachment that owns it, in the identity table. If several
// attachments claim an address, the one whose interface name sorts first owns it.
func (c *Compiler) repinAddresses(addresses []netip.Addr) {
	for _, addr := range addresses {
		claims := c.addressClaims[addr]
		if len(claims) == 0 {
			delete(c.addressClaims, addr)
			c.identities.Unpin(addr)
			continue
		}
		a := c.attachments[claims[0]]
		c.identities.Pin(addr, identity.Pin{Pod: a.Pod, UID: a.UID})
		for _, name := range claims {
			c.dirty.attachments[name] = struct{}{}
		}
	}
}

// installAttachment adds the chains and elements of a cleared attachment to the ruleset. The interface stays closed
// until its pod and the pod's namespace are known.
func (c *Compiler) installAttachment(a *attachmentState) {
	subject := c.identities.Match(a.Pod, a.UID)
	if subject == nil {
		return
	}
	chainsAt := func(at time.Time) switchover {
		return switchover{at, c.acquireTierChains(policy.Ingress, subject, at), c.acquireTierChains(policy.Egress, subject, at)}
	}
	now := chainsAt(c.schedule.now)
	a.ingress, a.egress = now.ingress, now.egress
	for _, at := range c.switchoverTimes(subject) {
		a.switchovers = append(a.switchovers, chainsAt(at))
	}
	a.elements = c.attachmentElements(a)
	for _, e := range a.elements {
		c.desired.putElement(e.Set, e.Key, e.Value)
	}
}

// clearAttachment removes an attachment's elements from the ruleset and releases its chains.
func (c *Compiler) clearAttachment(a *attachmentState) {
	for _, e := range a.elements {
		c.desired.deleteElement(e.Set, e.Key)
	}
	a.elements = nil
	for _, ch := range a.chains() {
		c.releaseChain(ch)
	}
	c.releaseSharedChains(a)
	a.ingress, a.egress, a.switchovers = tierChains{}, tierChains{}, nil
}

// chains returns the attachment's current and scheduled policy chains. Entries may be nil.
func (a *attachmentState) chains() []*policyChain {
	all := []*policyChain{a.ingress.admin, a.ingress.networkOrBaseline, a.egress.admin, a.egress.networkOrBaseline}
	for _, t := range a.switchovers {
		all = append(all, t.ingress.admin, t.ingress.networkOrBaseline, t.egress.admin, t.egress.networkOrBaseline)
	}
	return all
}

func (c *Compiler) acquireTierChains(d policy.Direction, subject *identity.Identity, at time.Time) tierChains {
	w := tierChains{c.acquireChain(policy.Admin, d, subject, at), c.acquireChain(policy.NetworkPolicy, d, subject, at)}
	if w.networkOrBaseline == nil {
		w.networkOrBaseline = c.acquireChain(policy.Baseline, d, subject, at)
	}
	return w
}

func (c *Compiler) attachmentElements(a *attachmentState) []ruleset.ElementChange {
	var own []netip.Addr
	for _, addr := range a.Addresses {
		if c.addressClaims[addr][0] == a.Interface {
			own = append(own, addr)
		}
	}
	if len(own) == 0 {
		return nil
	}
	es := []ruleset.ElementChange{{Set: ruleset.SetOpened, Key: ruleset.InterfaceKey(a.Interface)}}
	for _, addr := range own {
		es = append(es, ruleset.ElementChange{
			Set: byFamily(addr, ruleset.SetPods4, ruleset.SetPods6),
			Key: ruleset.ExactKey(ruleset.InterfacePart(a.Interface), ruleset.MACPart(a.MAC), ruleset.AddrPart(addr)),
		})
		if a.atAnyTime(isSubject) {
			es = append(es, c.dispatchElements(a, addr)...)
		}
		for _, other := range own {
			if other.Is4() == addr.Is4() {
				es = append(es, ruleset.ElementChange{
					Set: byFamily(addr, ruleset.SetSelf4, ruleset.SetSelf6), Key: ruleset.ExactKey(ruleset.AddrPart(addr), ruleset.AddrPart(other)),
				})
			}
		}
	}
	return es
}

func jumpValue(chain string) ruleset.Value {
	return ruleset.Value{Verdict: ruleset.Verdict{Kind: ruleset.Jump, Chain: chain}}
}
