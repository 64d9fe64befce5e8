package enforce

import (
	"context"
	"fmt"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

const (
	// maxDriftDetails is how many changed objects a report lists.
	maxDriftDetails = 3
	// driftLogQuietPeriod suppresses repeated log messages: an external change is logged only if there was no other
	// within this period before it.
	driftLogQuietPeriod = time.Minute
)

// Drift describes the changes that other processes made to the table since the agent started, and that the enforcer
// reverted.
type Drift struct {
	Count      uint64
	Last       time.Time
	LastChange string // description of the last change
}

// requestResync makes the next write read and diff the table, because another process may have changed it. Differences
// are reported as drift, unless a resync was already pending for another reason, such as a failed write.
func (e *Enforcer) requestResync() {
	e.externalChange = e.externalChange || !e.needResync
	e.needResync = true
}

// Resync diffs the whole table against the desired ruleset, and repairs it. It reports whether it found drift.
func (e *Enforcer) Resync(ctx context.Context) bool {
	before := e.Status().Drift.Count
	err := e.Await(ctx, func(*compile.Compiler) { e.requestResync() }, func(*compile.Compiler) bool { return true })
	return err == nil && e.Status().Drift.Count > before
}

// recordDrift updates the status and logs a warning if the repair transaction t reverts a change by another process.
// own holds the enforcer's own pending changes, which are not drift.
func (e *Enforcer) recordDrift(have ruleset.Ruleset, t, own ruleset.Transaction) {
	suspected := e.externalChange
	e.externalChange = false
	if !suspected || t.Empty() {
		return
	}
	all := t.DescribeDrift(have, own)
	if len(all) == 0 {
		return
	}
	what := phrase.Join(all, ", ", maxDriftDetails)
	now := time.Now()
	e.mu.Lock()
	before := e.status.Drift
	e.status.Drift = Drift{before.Count + 1, now, what}
	e.mu.Unlock()
	if now.Sub(before.Last) >= driftLogQuietPeriod {
		e.log.Warn("another process modified the policy table; repairing it", "table", "inet "+ruleset.Table, "what", what)
	}
}

// Problems returns a problem if another process has changed the table within the last hour.
func (e *Enforcer) Problems() []agentapi.Problem {
	u := e.Status().Drift
	if u.Count == 0 || time.Since(u.Last) > problems.Of(agentapi.CodePolicyTableModified).Retention {
		return nil
	}
	return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{
		Code: agentapi.CodePolicyTableModified,
		Detail: fmt.Sprintf("another process modified the nftables table inet %s %s, last at %s: %s",
			ruleset.Table, phrase.Times(u.Count), u.Last.UTC().Format("15:04:05 MST"), u.LastChange),
	})}
}
