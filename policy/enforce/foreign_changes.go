package enforce

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

const (
	// remembered is for how long it is a problem that somebody else changed the table.
	remembered = time.Hour
	// mostNamed is how many things are named that he changed.
	mostNamed = 3
	// quiet is how long the log has nothing more of it: who changes the table all the time does not fill it.
	quiet = time.Minute
)

// Undone is what others did to the table since the agent started, and the enforcer has put right.
type Undone struct {
	Count uint64
	Last  time.Time
	What  string // the last time, in words
}

// suspect has the next write read what the kernel holds, since somebody else was at the table. What he did is known only where it
// was certain before what the kernel held.
func (e *Enforcer) suspect() {
	e.others = e.others || !e.unknown
	e.unknown = true
}

// Compare compares the whole table with what it should be, and puts it right. It reports whether something was wrong.
func (e *Enforcer) Compare(ctx context.Context) bool {
	before := e.Enforcement().Undone.Count
	err := e.Await(ctx, func(*compile.Compiler) { e.suspect() }, func(*compile.Compiler) bool { return true })
	return err == nil && e.Enforcement().Undone.Count > before
}

// undo notes what others did, if they did something. The transaction takes it back; own is what the enforcer was about to write.
func (e *Enforcer) undo(have ruleset.Ruleset, t, own ruleset.Transaction) {
	suspected := e.others
	e.others = false
	if !suspected || t.Empty() {
		return
	}
	all := t.Undone(have, own)
	if len(all) == 0 {
		return
	}
	what := strings.Join(all[:min(len(all), mostNamed)], ", ")
	if more := len(all) - mostNamed; more > 0 {
		what += fmt.Sprintf(", and %d more", more)
	}
	now := time.Now()
	e.mu.Lock()
	before := e.current.Undone
	e.current.Undone = Undone{before.Count + 1, now, what}
	e.mu.Unlock()
	if now.Sub(before.Last) >= quiet {
		e.log.Warn("another process modified the policy table; repairing it", "table", "inet "+ruleset.Table, "what", what)
	}
}

// Problems returns Diagnostics as text.
func (e *Enforcer) Problems() []string { return agentapi.ProblemTexts(e.Diagnostics()) }

// Diagnostics reports for an hour that another process changed the table.
func (e *Enforcer) Diagnostics() []agentapi.Problem {
	u := e.Enforcement().Undone
	if u.Count == 0 || time.Since(u.Last) > remembered {
		return nil
	}
	return []agentapi.Problem{{
		Code: agentapi.CodePolicyTableModified, Severity: agentapi.SeverityWarning,
		Detail: fmt.Sprintf("another process modified the nftables table inet %s %s, last at %s: %s",
			ruleset.Table, times(u.Count), u.Last.UTC().Format("15:04:05 MST"), u.What),
		Effect: "Policies may not have been enforced until the agent repaired the table.",
		Remedy: "Find out which program or user modifies nftables on this node.",
	}}
}

func times(n uint64) string {
	if n == 1 {
		return "once"
	}
	return fmt.Sprintf("%d times", n)
}
