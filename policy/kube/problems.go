package kube

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kithnet/kith/policy"
)

// Problems tracks the current validation problems and expiry times of all policies. The zero value is ready to use, and
// it is safe for concurrent use.
type Problems struct {
	mu  sync.Mutex
	all map[policy.Name]refusal
	// expiries holds the enforced policies that have an end time.
	terms map[policy.Name]lapse
}

type lapse struct {
	uid   string
	until time.Time
}

type refusal struct {
	uid      string
	problems []Problem
}

// Replace updates the problems of the policy in c, and returns those that are new.
func (p *Problems) Replace(c Change) []Problem {
	p.mu.Lock()
	defer p.mu.Unlock()
	before := make(map[Problem]bool, len(p.all[c.Name].problems))
	for _, q := range p.all[c.Name].problems {
		before[q] = true
	}
	if p.all == nil {
		p.all, p.terms = map[policy.Name]refusal{}, map[policy.Name]lapse{}
	}
	delete(p.all, c.Name)
	delete(p.terms, c.Name)
	if c.Put != nil && c.Put.Mode != policy.Audit && !c.Put.Term.Until.IsZero() {
		p.terms[c.Name] = lapse{c.UID, c.Put.Term.Until}
	}
	if len(c.Problems) > 0 {
		p.all[c.Name] = refusal{c.UID, c.Problems}
	}
	return slices.DeleteFunc(slices.Clone(c.Problems), func(q Problem) bool { return before[q] })
}

// List returns the messages of all current problems, sorted.
func (p *Problems) List() []string {
	var out []string
	for _, r := range p.refusals() {
		for _, q := range r.problems {
			out = append(out, q.Error())
		}
	}
	slices.Sort(out)
	return out
}

// Reasons for the Kubernetes Events about a policy.
const (
	Refused = "PolicyRefused" // the policy has validation problems
	Lapsed  = "PolicyLapsed"  // the policy's enforcement window has expired
)

// Each calls do for each policy with problems, and then for each expired policy, both sorted by name. text is a
// human-readable message.
func (p *Problems) Each(do func(o policy.Name, uid, reason, text string)) {
	all := p.refusals()
	slices.SortFunc(all, func(a, b refusal) int {
		return cmp.Compare(a.problems[0].Policy.String(), b.problems[0].Policy.String())
	})
	for _, r := range all {
		var text []string
		for _, q := range r.problems {
			text = append(text, fmt.Sprintf("%s: %s; %s", q.Field, q.Message, q.Fix))
		}
		do(r.problems[0].Policy, r.uid, Refused, strings.Join(text, "; "))
	}
	now, lapses := time.Now(), p.lapses()
	for _, n := range slices.SortedFunc(maps.Keys(lapses), func(a, b policy.Name) int { return cmp.Compare(a.String(), b.String()) }) {
		if at := lapses[n].until; !now.Before(at) {
			do(n, lapses[n].uid, Lapsed, fmt.Sprintf("The policy expired at %s and is not enforced: remove its annotation %s to enforce it, or delete it",
				at.Format(time.RFC3339), policy.UntilKey))
		}
	}
}

func (p *Problems) lapses() map[policy.Name]lapse {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.terms)
}

func (p *Problems) refusals() []refusal {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := make([]refusal, 0, len(p.all))
	for _, r := range p.all {
		out = append(out, r)
	}
	return out
}
