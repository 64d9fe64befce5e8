package compile

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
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
type terms struct {
	now     time.Time // the time of the last SetTime call
	of      map[policy.Name]policy.Term
	changes int
}

// switchover holds the chains that apply to an attachment from a given time on.
type switchover struct {
	at              time.Time
	ingress, egress way
}

// sharedChain is a reference-counted entry chain or timed chain, which attachments with the same policies share.
type shared struct {
	text  string
	users int
}

func (t *terms) put(p policy.Policy) {
	if was, had := t.of[p.Key()]; was == p.Term && had == (p.Term != policy.Term{}) {
		return
	}
	t.delete(p.Key())
	if p.Term != (policy.Term{}) {
		t.of[p.Key()] = p.Term
	}
}

func (t *terms) delete(n policy.Name) {
	delete(t.of, n)
	t.changes++
}

// SetTime sets the current time. A policy whose enforcement window has ended is then treated as audited. It stays so
// until it is put again, even if the clock goes back.
func (c *Compiler) SetTime(now time.Time) {
	c.terms.now = now
	for n, t := range c.terms.of {
		p, there := c.policies[n]
		switch {
		case !there:
		case t.Lapsed(now):
			c.setAside(p)
		case !p.Term.From.IsZero() && !now.Before(t.From):
			p.Term.From = time.Time{}
			c.enforce(p)
		}
	}
}

// NextSwitchover returns the next time at which an enforcement window starts or ends, or the zero time if there is
// none.
func (c *Compiler) NextSwitchover() (next time.Time) {
	for _, t := range c.terms.of {
		for _, end := range t.Ends() {
			if end.After(c.terms.now) && (next.IsZero() || end.Before(next)) {
				next = end
			}
		}
	}
	return next
}

// Terms returns the enforcement windows of all policies that have one.
func (c *Compiler) Terms() map[policy.Name]policy.Term { return maps.Clone(c.terms.of) }

// TermChanges returns a counter that changes whenever the result of Terms does.
func (c *Compiler) TermChanges() int { return c.terms.changes }

// switchoverTimes returns at most two times at which a pod's policies change: the next one due to
// ClusterNetworkPolicies, and the next one due to its namespace's policies. A namespace therefore cannot delay a change
// that an administrator scheduled, and a pod never needs more than three sets of chains.
func (c *Compiler) switchovers(subject *identity.Identity) []time.Time {
	if len(c.terms.of) == 0 {
		return nil
	}
	var all []time.Time
	for _, namespace := range []string{"", subject.Namespace()} {
		var next time.Time
		for p := range c.policiesOf(namespace, subject) {
			for _, end := range p.Term.Ends() {
				if end.After(c.terms.now) && (next.IsZero() || end.Before(next)) {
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
func (c *Compiler) coming() (n int) {
	for name := range c.terms.of {
		if p, there := c.policies[name]; there && !p.Term.Covers(c.terms.now) {
			n++
		}
	}
	return n
}

// jumpTarget returns the name of the chain that evaluates one tier for an attachment, or "" if no policy applies. That
// is the policy chain itself or, if it changes at a switchover, a timed chain that selects it by the clock. pick
// selects the tier's chain, and suffix is appended to its name.
func (c *Compiler) target(a *attached, pick func(ingress, egress way) *chain, end string) string {
	name := func(ch *chain) string {
		if ch == nil {
			return ""
		}
		return ch.name + end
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
			rules = append(rules, rule(before, ruleset.Verdict{Kind: ruleset.Return}))
		} else {
			rules = append(rules, to(last, before))
		}
		last = next
	}
	if len(rules) == 0 {
		return last
	}
	if last != "" {
		rules = append(rules, to(last))
	}
	return c.useShared(a, "timed_", rules)
}

// acquireSharedChain takes a reference to the chain with the given rules for an attachment, creating it if necessary.
// It returns the name: prefix followed by a hash of the rules. A hash collision with a different chain is resolved by
// hashing again with a counter.
func (c *Compiler) useShared(a *attached, title string, rules []ruleset.Rule) string {
	var b strings.Builder
	for _, r := range rules {
		fmt.Fprintln(&b, r)
	}
	for n := 0; ; n++ {
		name := title + c.hash(fmt.Sprintf("%d\n%s", n, b.String()))
		known := c.shared[name]
		if known != nil && known.text != b.String() {
			continue
		}
		if known == nil {
			known = &shared{text: b.String()}
			c.shared[name] = known
			c.want.putChain(regular(name, rules))
		}
		known.users++
		a.shared = append(a.shared, name)
		return name
	}
}

// releaseSharedChains drops an attachment's references to its entry chains and timed chains, and deletes those that
// become unused.
func (c *Compiler) leaveShared(a *attached) {
	for _, name := range a.shared {
		if c.shared[name].users--; c.shared[name].users == 0 {
			delete(c.shared, name)
			c.want.deleteChain(name)
		}
	}
	a.shared = nil
}
