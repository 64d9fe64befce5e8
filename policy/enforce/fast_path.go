package enforce

import (
	"context"
	"errors"
	"time"

	"github.com/kithnet/kith/policy/internal/fastpath"
	"github.com/kithnet/kith/policy/ruleset"
)

// FastPath lets established connections skip policy evaluation while the table stays unchanged. The zero value disables
// it.
type FastPath struct {
	// Mask is the contiguous range of bits in the conntrack mark that holds a connection's stamp: a value which records
	// that the current rules have accepted the connection.
	Mask uint32
	// Drain returns when the kernel has finished with the packets that it was evaluating at the time of the call.
	Drain func() error
	// ClearStamps removes the stamps from all connections, and returns the masked values of the marks that it could not
	// clear.
	ClearStamps func(mask uint32) (remaining []uint32, err error)
}

const (
	// resumeQuietPeriod is how long the table must stay unchanged before the fast path resumes, so that a burst of
	// changes uses up only one of the limited generation numbers.
	resumeQuietPeriod = 200 * time.Millisecond
	// resumeRetryDelay is the delay before the next attempt after resuming the fast path failed.
	resumeRetryDelay = time.Minute
	// clearIntervalFactor limits the share of time spent clearing stamps from the conntrack table. If clearing takes
	// time d, the next clearing starts no sooner than clearIntervalFactor*d after the previous one started.
	clearIntervalFactor = 50
)

var errNoFreeGeneration = errors.New("other software has set every value of policy.conntrackMarkMask on some connection: choose bits that it does not use")

// fastPathState tracks whether the fast path is active, and its generation: the number that accepted connections get in
// their conntrack mark (their stamp), and that changes whenever the rules do. Only the goroutine of Run uses it.
type fastPathState struct {
	mask              fastpath.Mask
	generation        fastpath.Generation   // the generation that the kernel's rules currently accept
	unusedGenerations []fastpath.Generation // generations that no connection has in its conntrack mark
	// tampered is set if another process changed the table. Denied connections may have been stamped meanwhile, even if
	// that process has since undone its change.
	tampered          bool
	resumeTimer       <-chan time.Time
	preparationResult chan resumePreparation // receives the result of FastPath.prepare; nil unless that is running
	earliestNextClear time.Time
	lastLoggedError   string // the last error that was logged
}

// resumePreparation is the result of FastPath.prepare, which does the slow work that must precede resuming the fast
// path.
type resumePreparation struct {
	unusedGenerations []fastpath.Generation
	earliestNextClear time.Time
	err               error
}

// suspendIfNeeded returns t, extended to suspend the fast path if t may change a verdict or the table was tampered
// with. All connections are then evaluated again.
func (f *fastPathState) suspendIfNeeded(t ruleset.Transaction) ruleset.Transaction {
	stale := f.generation != fastpath.Suspended && (f.tampered || fastpath.Invalidates(t))
	f.tampered = false
	if !stale {
		return t
	}
	f.generation = fastpath.Suspended
	return fastpath.Suspend(t)
}

// scheduleResume starts the timer that resumes the fast path, after a successful write. A running timer is restarted
// only if the write changed something.
func (f *fastPathState) scheduleResume(written ruleset.Transaction) {
	idle := f.resumeTimer == nil && f.preparationResult == nil
	if f.mask == 0 || f.generation != fastpath.Suspended || written.Empty() && !idle {
		return
	}
	wait := resumeQuietPeriod
	if len(f.unusedGenerations) == 0 {
		wait = max(wait, time.Until(f.earliestNextClear))
	}
	f.resumeTimer = time.After(wait)
}

// prepareFastPath starts FastPath.prepare in the background, so that draining packets and clearing stamps delay no
// write.
func (e *Enforcer) prepareFastPath() {
	f := &e.fastPath
	f.resumeTimer = nil
	if e.needResync {
		return // the next successful write schedules the resumption again
	}
	if f.preparationResult != nil {
		f.resumeTimer = time.After(resumeQuietPeriod)
		return
	}
	f.preparationResult = make(chan resumePreparation, 1)
	go func(done chan<- resumePreparation, p resumePreparation) { done <- e.options.FastPath.prepare(p) }(f.preparationResult, resumePreparation{unusedGenerations: f.unusedGenerations, earliestNextClear: f.earliestNextClear})
}

// prepare gets ready for the next generation. It waits for packets that are still passing through the previous rules,
// which could otherwise be stamped as accepted by the new rules. If no generation number is known to be free, as after
// a restart, it also clears the stamps of all connections.
func (f FastPath) prepare(p resumePreparation) resumePreparation {
	if p.err = f.Drain(); p.err != nil || len(p.unusedGenerations) > 0 {
		return p
	}
	start := time.Now()
	remaining, err := f.ClearStamps(f.Mask)
	if err != nil {
		return resumePreparation{err: err}
	}
	p.unusedGenerations, p.earliestNextClear = fastpath.Mask(f.Mask).UnusedGenerations(remaining), start.Add(clearIntervalFactor*time.Since(start))
	if len(p.unusedGenerations) == 0 {
		p.err = errNoFreeGeneration
	}
	return p
}

// resumeFastPath enables the fast path with the next unused generation, unless the table changed while p was being
// prepared.
func (e *Enforcer) resumeFastPath(ctx context.Context, p resumePreparation) {
	f := &e.fastPath
	f.preparationResult = nil
	f.unusedGenerations = p.unusedGenerations
	f.earliestNextClear = p.earliestNextClear
	if p.err != nil {
		e.handleFastPathFailure(p.err)
		return
	}
	if f.resumeTimer != nil || e.needResync {
		return
	}
	next := f.unusedGenerations[0]
	f.unusedGenerations = f.unusedGenerations[1:]
	if err := e.table.Apply(ctx, ruleset.Transaction{SetRules: f.mask.Chains(next)}); err != nil {
		e.needResync = true
		e.wakeup.Notify() // the kernel may have committed the transaction, so read and repair the table now
		if ctx.Err() == nil {
			e.handleFastPathFailure(err)
		}
		return
	}
	f.generation, f.lastLoggedError = next, ""
}

func (e *Enforcer) handleFastPathFailure(err error) {
	f := &e.fastPath
	f.resumeTimer = time.After(resumeRetryDelay)
	if f.lastLoggedError != err.Error() {
		f.lastLoggedError = err.Error()
		e.log.Warn("the fast path for established connections is suspended; every packet is evaluated", "error", err)
	}
}
