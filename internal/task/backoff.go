package task

import (
	"cmp"
	"context"
	"time"
)

// DefaultInitialDelay and DefaultMaxDelay are the default initial and maximum delays of a Backoff.
const (
	DefaultInitialDelay = 50 * time.Millisecond
	DefaultMaxDelay     = 5 * time.Second
)

// Backoff computes exponential retry delays. The delay starts at Initial and doubles up to Max.
type Backoff struct {
	Initial, Max time.Duration // default to DefaultInitialDelay and DefaultMaxDelay if zero
	lastDelay    time.Duration
}

// Next returns the delay before the next retry.
func (b *Backoff) Next() time.Duration {
	b.lastDelay = min(max(2*b.lastDelay, cmp.Or(b.Initial, DefaultInitialDelay)), cmp.Or(b.Max, DefaultMaxDelay))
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
