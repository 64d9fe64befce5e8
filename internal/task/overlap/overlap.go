// Package overlap repeats a request without waiting for the answers to earlier attempts.
//
// Invariants: a pending attempt does not block the next one, and a late answer still counts.
//
// Out of scope: the timeout of an attempt, and requests that must not run concurrently, such as writes.
package overlap

import (
	"context"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/task"
)

// spacing limits the rate of attempts while the server is slow. With n pending attempts, the next one waits for n-1
// times spacing, unless Schedule.MaxInterval is shorter.
const spacing = 500 * time.Millisecond

// Schedule decides when an attempt starts. Its intervals count from the start of the previous attempt.
type Schedule struct {
	// MaxInterval returns the interval that applies while an attempt is pending. It is called at the attempt's start.
	MaxInterval func() time.Duration
	// Backoff gives the interval after a failure.
	Backoff task.Backoff
	// Outdated, if set, receives when the caller needs an answer that is newer than the pending attempts.
	Outdated <-chan struct{}
}

// Repeat starts attempts until handle returns true or ctx is canceled. It then cancels the pending attempts, and waits
// for them to return. handle runs in the caller's goroutine, and receives the results in the order of their arrival.
func Repeat[T any](ctx context.Context, s Schedule, attempt func(context.Context) (T, error), handle func(T, error) (done bool)) {
	type result struct {
		number int
		value  T
		err    error
	}
	var (
		attempts                sync.WaitGroup
		started, pending        int
		lastStart               time.Time
		maxInterval, retryDelay time.Duration
		needed                  bool
	)
	defer attempts.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for results := make(chan result); ; {
		interval := maxInterval
		if needed {
			interval = min(interval, max(retryDelay, time.Duration(pending-1)*spacing))
		}
		select {
		case <-ctx.Done():
			return
		case <-s.Outdated:
			needed = true
		case r := <-results:
			pending--
			if ctx.Err() != nil || handle(r.value, r.err) {
				return
			}
			if r.err == nil {
				s.Backoff.Reset()
				retryDelay = 0
			} else {
				retryDelay = s.Backoff.Next()
			}
			needed = needed || r.number == started // an earlier attempt already has a successor
		case <-time.After(time.Until(lastStart.Add(interval))):
			started++
			pending++
			needed = false
			lastStart, maxInterval = time.Now(), s.MaxInterval()
			number := started
			attempts.Go(func() {
				value, err := attempt(ctx)
				select {
				case results <- result{number, value, err}:
				case <-ctx.Done():
				}
			})
		}
	}
}
