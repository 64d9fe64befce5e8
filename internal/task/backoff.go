package task

import (
	"cmp"
	"context"
	"time"
)

// FirstPause and LastPause are the default initial and maximum delays of a Backoff.
const (
	FirstPause = 50 * time.Millisecond
	LastPause  = 5 * time.Second
)

// Backoff computes exponential retry delays. The delay starts at First and doubles up to Last.
type Backoff struct {
	First, Last time.Duration // default to FirstPause and LastPause if zero
	lastDelay   time.Duration
}

// Next returns the delay before the next retry.
func (b *Backoff) Next() time.Duration {
	b.lastDelay = min(max(2*b.lastDelay, cmp.Or(b.First, FirstPause)), cmp.Or(b.Last, LastPause))
	return b.lastDelay
}

// Reset restores the initial delay. Call it after a success.
func (b *Backoff) Reset() { b.lastDelay = 0 }

// Sleep waits for d, or until ctx is canceled. It reports whether ctx is still active.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
