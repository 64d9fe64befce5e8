package enforce

import (
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy/compile"
)

// lookAtClock bounds how long an enforcer waits for a policy's term to end without a look at the clock, which somebody may set meanwhile.
const lookAtClock = 10 * time.Second

// keepTime says to the compiler what time it is, and has the next write made when a policy's term begins or ends. The kernel does not wait
// for it: its rules ask for the time themselves.
func (e *Enforcer) keepTime(now time.Time) {
	e.compiler.SetTime(now)
	e.switchover = nil
	if next := e.compiler.NextSwitchover(); !next.IsZero() {
		e.switchover = time.After(min(next.Sub(now), lookAtClock))
	}
}

// termsOf returns the terms of all policies that have one, by name.
func termsOf(c *compile.Compiler) (all []agentapi.Term) {
	for n, t := range c.Terms() {
		all = append(all, agentapi.Term{Policy: n.String(), From: t.From, Until: t.Until})
	}
	slices.SortFunc(all, func(a, b agentapi.Term) int { return strings.Compare(a.Policy, b.Policy) })
	return all
}
