package kube

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/policy"
)

// ProblemTracker tracks the current validation problems and expiry times of all policies. The zero value is ready to
// use, and it is safe for concurrent use.
type ProblemTracker struct {
	mu       sync.Mutex
	byPolicy map[policy.Name]policyProblems
	// expiries holds the enforced policies that have an end time.
	expiries map[policy.Name]policyExpiry
}

type policyExpiry struct {
	uid   string
	until time.Time
}

type policyProblems struct {
	uid      string
	problems []Problem
	cause    agentapi.Cause
}

// Replace replaces the stored problems and expiry time of the policy that c changes. It returns the problems that the
// policy did not have before.
func (p *ProblemTracker) Replace(c Change) []Problem {
	p.mu.Lock()
	defer p.mu.Unlock()
	before := make(map[Problem]bool, len(p.byPolicy[c.Name].problems))
	for _, q := range p.byPolicy[c.Name].problems {
		before[q] = true
	}
	if p.byPolicy == nil {
		p.byPolicy, p.expiries = map[policy.Name]policyProblems{}, map[policy.Name]policyExpiry{}
	}
	delete(p.byPolicy, c.Name)
	delete(p.expiries, c.Name)
	if c.Put != nil && c.Put.Mode != policy.Audit && !c.Put.Window.Until.IsZero() {
		p.expiries[c.Name] = policyExpiry{c.UID, c.Put.Window.Until}
	}
	if len(c.Problems) > 0 {
		p.byPolicy[c.Name] = policyProblems{c.UID, c.Problems, refusalCause(c)}
	}
	return slices.DeleteFunc(slices.Clone(c.Problems), func(q Problem) bool { return before[q] })
}

// refusalCause returns the cause of a policy's problems. An invalid NetworkPolicy loses no denial, and a tenant
// must not be able to make the cluster unhealthy. An invalid ClusterNetworkPolicy can lose one, because an agent keeps
// the previous version if it cannot decode the new one.
func refusalCause(c Change) agentapi.Cause {
	if c.Name.Namespace == "" && c.Put != nil && c.Put.Mode != policy.Audit {
		return agentapi.CauseFailsOpen
	}
	return ""
}

// Problems returns all current problems, sorted by message.
func (p *ProblemTracker) Problems() (all []agentapi.Problem) {
	for _, r := range p.copyProblems() {
		for _, q := range r.problems {
			all = append(all, problems.WithDefaults(agentapi.Problem{Code: agentapi.CodePolicyRefused, Cause: r.cause, Detail: q.Error()}))
		}
	}
	slices.SortFunc(all, func(a, b agentapi.Problem) int { return cmp.Compare(a.Detail, b.Detail) })
	return all
}

// Reasons for the Kubernetes Events about a policy.
const (
	reasonRefused = "PolicyRefused" // the policy has validation problems
	reasonExpired = "PolicyLapsed"  // the policy's enforcement window has expired
)

// ForEachEvent calls do for each policy with problems, and then for each expired policy, both sorted by name. text is a
// human-readable message.
func (p *ProblemTracker) ForEachEvent(do func(o policy.Name, uid, reason, text string)) {
	all := p.copyProblems()
	slices.SortFunc(all, func(a, b policyProblems) int {
		return cmp.Compare(a.problems[0].Policy.String(), b.problems[0].Policy.String())
	})
	for _, r := range all {
		var text []string
		for _, q := range r.problems {
			text = append(text, fmt.Sprintf("%s: %s; %s", q.Field, q.Message, q.Fix))
		}
		do(r.problems[0].Policy, r.uid, reasonRefused, strings.Join(text, "; "))
	}
	now, expiries := time.Now(), p.copyExpiries()
	for _, n := range slices.SortedFunc(maps.Keys(expiries), func(a, b policy.Name) int { return cmp.Compare(a.String(), b.String()) }) {
		if at := expiries[n].until; !now.Before(at) {
			do(n, expiries[n].uid, reasonExpired, fmt.Sprintf("The policy expired at %s and is not enforced: remove its annotation %s to enforce it, or delete it",
				at.Format(time.RFC3339), policy.EnforceUntilKey))
		}
	}
}

func (p *ProblemTracker) copyExpiries() map[policy.Name]policyExpiry {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.expiries)
}

func (p *ProblemTracker) copyProblems() []policyProblems {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Values(p.byPolicy))
}
