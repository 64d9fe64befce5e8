// Package busy repeats a request that an agent has refused because it has too many in progress.
//
// Invariants: attempts do not overlap, and no other error is retried.
//
// Out of scope: the timeout of an attempt.
package busy

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/kithnet/kith/internal/task"
)

// retryTimeout is the time after which a refusal is final. It ends the retries within the CLI's default request
// timeout.
const retryTimeout = 8 * time.Second

// Retry calls attempt until isBusy rejects its result, patience has passed, or ctx is canceled. It returns the last
// attempt's result.
func Retry(ctx context.Context, isBusy func(error) bool, attempt func() error) error {
	backoff := task.Backoff{Initial: 50 * time.Millisecond, Max: 500 * time.Millisecond}
	for start := time.Now(); ; {
		err := attempt()
		if !isBusy(err) || time.Since(start) >= retryTimeout {
			return err
		}
		// The jitter keeps requests that were refused together from returning together.
		if delay := backoff.Next(); !task.Sleep(ctx, delay+rand.N(delay)) {
			return err
		}
	}
}
