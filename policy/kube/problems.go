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

// Problems are what could not be understood, of all policies. The zero value has none. Its methods may be called at the same time.
type Problems struct {
	mu  sync.Mutex
	all map[policy.Name]refusal
	// terms are the policies that are enforced until some time.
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

// Replace says what is wrong with a policy now, and returns what was not wrong before.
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

// List returns all of them, sorted.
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

// The reasons for which people are to hear of a policy.
const (
	Refused = "PolicyRefused" // it has problems
	Lapsed  = "PolicyLapsed"  // its time is over
)

// Each calls a function for each policy that has problems, in order, and then for each that has lapsed, with what a person is to hear of it.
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
