package problems

import (
	"cmp"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

// Escalator turns a warning into an error once it has lasted for its entry's ErrorAfter. The time restarts whenever the
// number of objects with that code reaches a new high or low, because a rollout is then making progress. A count that
// merely fluctuates, as when nodes come and go, does not restart it. The zero value is ready to use.
type Escalator struct {
	byCode map[agentapi.Code]episode
}

// episode is a period in which a code is reported without interruption.
type episode struct {
	firstSeen    map[string]time.Time // by object
	fewest, most int                  // objects
	progressed   time.Time
}

// Apply updates the severities of all current problems, in place. Call it regularly, and not concurrently.
func (e *Escalator) Apply(all []agentapi.Problem, now time.Time) {
	warnings := map[agentapi.Code][]*agentapi.Problem{}
	for i, p := range all {
		if p.Severity == agentapi.SeverityWarning {
			warnings[p.Code] = append(warnings[p.Code], &all[i])
		}
	}
	episodes := map[agentapi.Code]episode{}
	for code, current := range warnings {
		entry := Of(code)
		if entry.ErrorAfter == 0 {
			continue
		}
		next := e.byCode[code].continuedBy(current, now)
		for _, p := range current {
			if min(now.Sub(next.firstSeen[p.Object]), now.Sub(next.progressed)) >= entry.ErrorAfter {
				p.Severity = agentapi.SeverityError
			}
		}
		episodes[code] = next
	}
	e.byCode = episodes
}

func (e episode) continuedBy(current []*agentapi.Problem, now time.Time) episode {
	firstSeen := map[string]time.Time{}
	for _, p := range current {
		firstSeen[p.Object] = cmp.Or(e.firstSeen[p.Object], now)
	}
	if n := len(firstSeen); n > e.most {
		e.fewest, e.most = n, n
		e.progressed = now
	} else if n < e.fewest {
		e.fewest, e.progressed = n, now
	}
	e.firstSeen = firstSeen
	return e
}
