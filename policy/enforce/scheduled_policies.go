package enforce

import (
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/compile"
)

// maxScheduleWait limits how long the enforcer sleeps until a scheduled policy starts or expires, because the wall
// clock may be set meanwhile.
const maxScheduleWait = 10 * time.Second

// updateClock gives the compiler the current time, and schedules a write for when the next scheduled policy starts or
// expires. Enforcement does not depend on that write: the kernel's rules check the time themselves.
func (e *Enforcer) updateClock(now time.Time) {
	e.compiler.SetTime(now)
	e.scheduleTimer = nil
	if next := e.compiler.NextSwitchover(); !next.IsZero() {
		e.scheduleTimer = time.After(min(next.Sub(now), maxScheduleWait))
	}
}

// enforcementWindows returns the start and end times of all scheduled policies, sorted by policy name.
func enforcementWindows(c *compile.Compiler) (all []agentapi.EnforcementWindow) {
	for n, t := range c.EnforcementWindows() {
		all = append(all, agentapi.EnforcementWindow{Policy: n.String(), From: t.From, Until: t.Until})
	}
	slices.SortFunc(all, func(a, b agentapi.EnforcementWindow) int { return strings.Compare(a.Policy, b.Policy) })
	return all
}
