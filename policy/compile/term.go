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

// A policy may be enforced for a term only. The kernel ends and begins terms by itself, by the node's clock: a subject of such a policy
// is sent to a chain that asks for the time, and goes on to the chains of the policies that hold then. So a policy lapses also where no
// agent runs, or one that knows nothing but the table. The compiler hears of the time by SetTime, and then writes what is left.
//
// Only chains change by themselves. Packets without a connection are closed for a pod that is a subject at any of these times.

// terms are those of all policies that have one.
type terms struct {
	now     time.Time // what SetTime said last
	of      map[policy.Name]policy.Term
	changes int
}

// switchover is from when on other chains decide an attachment's traffic.
type switchover struct {
	at              time.Time
	ingress, egress way
}

// shared is a chain that leads to those of policies, by the time or one after the other, and how often attachments are sent there.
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

// SetTime says what time it is. Whose term is over is from now on as in audit mode, and stays so until it is put again, whatever the clock
// says later.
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

// NextSwitchover returns when a term ends or begins next, or zero.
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

// Terms returns those of all policies that have one.
func (c *Compiler) Terms() map[policy.Name]policy.Term { return maps.Clone(c.terms.of) }

// TermChanges returns a number that changes with Terms.
func (c *Compiler) TermChanges() int { return c.terms.changes }

// switchovers are the next times at which other policies hold for a subject: one by the cluster's policies, and one by its namespace's.
// So a namespace puts off nothing that an administrator has set, and whatever it asks for, its pods have at most three times their chains.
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

// coming are the policies of which the term has not begun.
func (c *Compiler) coming() (n int) {
	for name := range c.terms.of {
		if p, there := c.policies[name]; there && !p.Term.Covers(c.terms.now) {
			n++
		}
	}
	return n
}

// target is the chain to which a part of an attachment's traffic is sent, empty for none: the one that decides, or where that changes with
// time one that sends to each of them. Pick takes the part's chain, and end ends its name.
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

// useShared finds or makes the chain of such rules, whose name begins with the title. Two chains of which the hash is the same do not
// share a name.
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

// leaveShared lets go of an attachment's chains that lead to those of policies.
func (c *Compiler) leaveShared(a *attached) {
	for _, name := range a.shared {
		if c.shared[name].users--; c.shared[name].users == 0 {
			delete(c.shared, name)
			c.want.deleteChain(name)
		}
	}
	a.shared = nil
}
