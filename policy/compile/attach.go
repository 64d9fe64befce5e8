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
type attached struct {
	Attachment
	ingress, egress way
	switchovers     []switchover // upcoming changes of ingress and egress due to scheduled policies
	shared          []string     // the entry chains and timed chains that it holds a reference to
	elements        []ruleset.ElementChange
}

// tierChains holds the policy chains for one direction of a pod's traffic. Either may be nil.
type way struct {
	admin *chain
	rest  *chain // the NetworkPolicy chain, or the Baseline chain if there is none
}

func (w way) bound() bool { return w.admin != nil || w.rest != nil }

// atAnyTime reports whether pred is true for the attachment's current chains, or for those after any scheduled
// switchover.
func (a *attached) ever(holds func(ingress, egress way) bool) bool {
	return holds(a.ingress, a.egress) || slices.ContainsFunc(a.switchovers, func(t switchover) bool { return holds(t.ingress, t.egress) })
}

func isSubject(ingress, egress way) bool { return ingress.bound() || egress.bound() }

// baselineChain returns the chain of the Baseline tier, or nil if there is none or NetworkPolicies override it.
func (w way) baseline() *chain {
	if w.rest == nil || w.rest.tier != policy.Baseline {
		return nil
	}
	return w.rest
}

// repinAddresses binds each address to the pod of the attachment that owns it, in the identity table. If several
// attachments claim an address, the one whose interface name sorts first owns it.
func (c *Compiler) repin(addresses []netip.Addr) {
	for _, addr := range addresses {
		claims := c.claims[addr]
		if len(claims) == 0 {
			delete(c.claims, addr)
			c.table.Unpin(addr)
			continue
		}
		a := c.attachments[claims[0]]
		c.table.Pin(addr, identity.Pin{Pod: a.Pod, UID: a.UID})
		for _, name := range claims {
			c.dirty.attachments[name] = struct{}{}
		}
	}
}

// installAttachment adds the chains and elements of a cleared attachment to the ruleset. The interface stays closed
// until its pod and the pod's namespace are known.
func (c *Compiler) attach(a *attached) {
	subject := c.table.Match(a.Pod, a.UID)
	if subject == nil {
		return
	}
	ways := func(at time.Time) switchover {
		return switchover{at, c.way(policy.Ingress, subject, at), c.way(policy.Egress, subject, at)}
	}
	now := ways(c.terms.now)
	a.ingress, a.egress = now.ingress, now.egress
	for _, at := range c.switchovers(subject) {
		a.switchovers = append(a.switchovers, ways(at))
	}
	a.elements = c.attachmentElements(a)
	for _, e := range a.elements {
		c.want.put(e.Set, e.Key, e.Value)
	}
}

// clearAttachment removes an attachment's elements from the ruleset and releases its chains.
func (c *Compiler) clear(a *attached) {
	for _, e := range a.elements {
		c.want.delete(e.Set, e.Key)
	}
	a.elements = nil
	for _, ch := range a.chains() {
		c.release(ch)
	}
	c.leaveShared(a)
	a.ingress, a.egress, a.switchovers = way{}, way{}, nil
}

// chains returns the attachment's current and scheduled policy chains. Entries may be nil.
func (a *attached) chains() []*chain {
	all := []*chain{a.ingress.admin, a.ingress.rest, a.egress.admin, a.egress.rest}
	for _, t := range a.switchovers {
		all = append(all, t.ingress.admin, t.ingress.rest, t.egress.admin, t.egress.rest)
	}
	return all
}

func (c *Compiler) way(d policy.Direction, subject *identity.Identity, at time.Time) way {
	w := way{c.acquire(policy.Admin, d, subject, at), c.acquire(policy.NetworkPolicy, d, subject, at)}
	if w.rest == nil {
		w.rest = c.acquire(policy.Baseline, d, subject, at)
	}
	return w
}

func (c *Compiler) attachmentElements(a *attached) []ruleset.ElementChange {
	var own []netip.Addr
	for _, addr := range a.Addresses {
		if c.claims[addr][0] == a.Interface {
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
		if a.ever(isSubject) {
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

func jump(chain string) ruleset.Value {
	return ruleset.Value{Verdict: ruleset.Verdict{Kind: ruleset.Jump, Chain: chain}}
}
