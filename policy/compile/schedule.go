package compile

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// A policy may have an enforcement window (policy.Term). The kernel starts and ends it by the node's clock: a pod with
// such a policy is sent to a timed chain, which compares the time and continues with the policy chain for that period.
// A policy therefore expires even if the agent is down or cannot reach the API server. SetTime informs the compiler of
// the time, so that it can remove the parts that are over.
//
// Only chains switch by the clock, not sets. Packets without a conntrack entry are dropped for a pod that is a subject
// in any of the periods.

// policySchedule holds the enforcement windows of all policies that have one.
type policySchedule struct {
	now         time.Time // the time of the last SetTime call
	windows     map[policy.Name]policy.Term
	changeCount int
}

// switchover holds the chains that apply to an attachment from a given time on.
type switchover struct {
	at              time.Time
	ingress, egress tierChains
}

// sharedChain is a reference-counted entry chain or timed chain, which attachments with the same policies share.
type sharedChain struct {
	rulesText string
	refCount  int
}

func (t *policySchedule) put(p policy.Policy) {
	if was, had := t.windows[p.Key()]; was == p.Term && had == (p.Term != policy.Term{}) {
		return
	}
	t.delete(p.Key())
	if p.Term != (policy.Term{}) {
		t.windows[p.Key()] = p.Term
	}
}

func (t *policySchedule) delete(n policy.Name) {
	delete(t.windows, n)
	t.changeCount++
}

// SetTime sets the current time. A policy whose enforcement window has ended is then treated as audited. It stays so
// until it is put again, even if the clock goes back.
func (c *Compiler) SetTime(now time.Time) {
	c.schedule.now = now
	for n, t := range c.schedule.windows {
		p, exists := c.policies[n]
		switch {
		case !exists:
		case t.Lapsed(now):
			c.storeAudited(p)
		case !p.Term.From.IsZero() && !now.Before(t.From):
			p.Term.From = time.Time{}
			c.storeEnforced(p)
		}
	}
}

// NextSwitchover returns the next time at which an enforcement window starts or ends, or the zero time if there is
// none.
func (c *Compiler) NextSwitchover() (next time.Time) {
	for _, t := range c.schedule.windows {
		for _, end := range t.Ends() {
			if end.After(c.schedule.now) && (next.IsZero() || end.Before(next)) {
				next = end
			}
		}
	}
	return next
}

// Terms returns the enforcement windows of all policies that have one.
func (c *Compiler) Terms() map[policy.Name]policy.Term { return maps.Clone(c.schedule.windows) }

// TermChanges returns a counter that changes whenever the result of Terms does.
func (c *Compiler) TermChanges() int { return c.schedule.changeCount }

// switchoverTimes returns at most two times at which a pod's policies change: the next one due to
// ClusterNetworkPolicies, and the next one due to its namespace's policies. A namespace therefore cannot delay a change
// that an administrator scheduled, and a pod never needs more than three sets of chains.
func (c *Compiler) switchoverTimes(subject *identity.Identity) []time.Time {
	if len(c.schedule.windows) == 0 {
		return nil
	}
	var all []time.Time
	for _, namespace := range []string{"", subject.Namespace()} {
		var next time.Time
		for p := range c.policiesSelecting(namespace, subject) {
			for _, end := range p.Term.Ends() {
				if end.After(c.schedule.now) && (next.IsZero() || end.Before(next)) {
					next = end
				}
			}
		}
		if !next.IsZero() {
			all = append(all, next)
		}
	}
	slices.SortFunc(all, time.Time.Compare)
	return slices.CompactFunc(all, time.Time.Equal)
}

// countOutsideWindow returns the number of enforced policies whose enforcement window does not cover the current time.
func (c *Compiler) countOutsideWindow() (n int) {
	for name := range c.schedule.windows {
		if p, exists := c.policies[name]; exists && !p.Term.Covers(c.schedule.now) {
			n++
		}
	}
	return n
}

// jumpTarget returns the name of the chain that evaluates one tier for an attachment, or "" if no policy applies. That
// is the policy chain itself or, if it changes at a switchover, a timed chain that selects it by the clock. pick
// selects the tier's chain, and suffix is appended to its name.
func (c *Compiler) jumpTarget(a *attachmentState, pick func(ingress, egress tierChains) *policyChain, suffix string) string {
	name := func(ch *policyChain) string {
		if ch == nil {
			return ""
		}
		return ch.name + suffix
	}
	last := name(pick(a.ingress, a.egress))
	var rules []ruleset.Rule
	for _, t := range a.switchovers {
		next := name(pick(t.ingress, t.egress))
		if next == last {
			continue
		}
		before := ruleset.Before{Second: t.at.Unix()}
		if last == "" {
			rules = append(rules, rule.New(before, ruleset.Verdict{Kind: ruleset.Return}))
		} else {
			rules = append(rules, rule.Goto(last, before))
		}
		last = next
	}
	if len(rules) == 0 {
		return last
	}
	if last != "" {
		rules = append(rules, rule.Goto(last))
	}
	return c.acquireSharedChain(a, "timed_", rules)
}

// acquireSharedChain takes a reference to the chain with the given rules for an attachment, creating it if necessary.
// It returns the name: prefix followed by a hash of the rules. A hash collision with a different chain is resolved by
// hashing again with a counter.
func (c *Compiler) acquireSharedChain(a *attachmentState, prefix string, rules []ruleset.Rule) string {
	var b strings.Builder
	for _, r := range rules {
		fmt.Fprintln(&b, r)
	}
	for n := 0; ; n++ {
		name := prefix + c.hash(fmt.Sprintf("%d\n%s", n, b.String()))
		known := c.sharedChains[name]
		if known != nil && known.rulesText != b.String() {
			continue
		}
		if known == nil {
			known = &sharedChain{rulesText: b.String()}
			c.sharedChains[name] = known
			c.desired.putChain(rule.RegularChain(name, rules))
		}
		known.refCount++
		a.sharedChains = append(a.sharedChains, name)
		return name
	}
}

// releaseSharedChains drops an attachment's references to its entry chains and timed chains, and deletes those that
// become unused.
func (c *Compiler) releaseSharedChains(a *attachmentState) {
	for _, name := range a.sharedChains {
		if c.sharedChains[name].refCount--; c.sharedChains[name].refCount == 0 {
			delete(c.sharedChains, name)
			c.desired.deleteChain(name)
		}
	}
	a.sharedChains = nil
}
