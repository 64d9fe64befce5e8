package capture

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/kithnet/kith/policy/flow"
)

// maxQuietEvents is the number of events per batchDelay up to which reads may be delayed. At higher rates, enough events
// share each wakeup.
const maxQuietEvents = 25

// ConnectionReader reads the conntrack events of new and ended connections. The zero value is ready to use.
type ConnectionReader struct {
	// NeverSample reports every new connection at any rate. Ended connections are still omitted during a lasting flood.
	NeverSample bool
	// MayDelay, if set, reports whether events may wait in the socket for flow.MaxReadDelay, which saves wakeups. Once its
	// result has changed to false, Drain ends the current delay.
	MayDelay func() bool

	mu        sync.Mutex
	delayed   *socketWaiter // nil unless a read is being delayed
	handled   chan struct{} // closed when the events of the delayed read have been handled
	drainedAt time.Time     // time of the first Drain of the delayed read, or zero
}

// Watch calls handle with batches of events, until ctx is canceled or reading fails. handle must not retain the slice.
//
// handle's missed argument counts how often events may have been lost since the previous call, not how many were lost.
// Events are lost when the socket buffer overflows. They are also lost at lasting high connection rates, when Watch
// only samples events to save CPU: it then unsubscribes briefly before each batch, and does not report ended
// connections.
func (r *ConnectionReader) Watch(ctx context.Context, handle func(all []flow.ConntrackEvent, missed uint64)) error {
	s, err := openEventSocket()
	if err != nil {
		return fmt.Errorf("receive conntrack events: %w", err)
	}
	if !r.NeverSample {
		s.pause = samplingPause
	}
	s.delay = r.delay
	defer s.close()
	defer r.endDelay()
	defer context.AfterFunc(ctx, s.waiter.interrupt)()
	var all []flow.ConntrackEvent
	burst := rate.NewLimiter(rate.Every(burstRecovery/maxBurst), maxBurst)
	for next := allGroups; ; next = groupsForNextBatch(next, all, s.periods, burst) {
		var missed uint64
		all, missed, err = s.readBatch(ctx, next, all[:0])
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("receive conntrack events: %w", err)
		}
		handle(all, missed)
		r.endDelay()
	}
}

// Drain ends the delay of a read, and returns when that read's events have been handled or ctx is done. It returns at
// once if no read is being delayed. Events beyond maxEventsPerRead follow at the pace of undelayed reads.
//
// maxWait counts from the first Drain of a read, so that the waits for a blocked handler do not add up.
func (r *ConnectionReader) Drain(ctx context.Context, maxWait time.Duration) {
	r.mu.Lock()
	if r.drainedAt.IsZero() {
		r.drainedAt = time.Now()
	}
	handled, deadline := r.handled, r.drainedAt.Add(maxWait)
	isDelayed := r.delayed != nil && r.delayed.setTimer(0) == nil
	r.mu.Unlock()
	if isDelayed {
		select {
		case <-handled:
		case <-time.After(time.Until(deadline)):
		case <-ctx.Done():
		}
	}
}

// delay sets the timer of w to d and lets Drain advance it. If events may not wait, it does nothing and returns false.
func (r *ConnectionReader) delay(w *socketWaiter, d time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.MayDelay == nil || !r.MayDelay() || w.setTimer(d) != nil {
		return false
	}
	r.delayed, r.handled, r.drainedAt = w, make(chan struct{}), time.Time{}
	return true
}

func (r *ConnectionReader) endDelay() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.delayed != nil {
		r.delayed = nil
		close(r.handled)
	}
}
