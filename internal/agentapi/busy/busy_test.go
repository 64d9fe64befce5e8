package busy

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestRetryRepeatsOnlyRefusalsAndOnlyForALimitedTime(t *testing.T) {
	errBusy, errOther := errors.New("busy"), errors.New("other")
	for name, c := range map[string]struct {
		busyFor, timeout, wantEnd time.Duration
		then, want                error
	}{
		"free":          {timeout: time.Hour},
		"another error": {timeout: time.Hour, then: errOther, want: errOther},
		"briefly busy":  {busyFor: 6 * time.Second, timeout: time.Hour, wantEnd: 6 * time.Second},
		"always busy":   {busyFor: time.Hour, timeout: time.Hour, wantEnd: retryTimeout, want: errBusy},
		"canceled":      {busyFor: time.Hour, timeout: time.Second, wantEnd: time.Second, want: errBusy},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
				defer cancel()
				start, attempts := time.Now(), 0
				err := Retry(ctx, func(err error) bool { return errors.Is(err, errBusy) }, func() error {
					if attempts++; time.Since(start) < c.busyFor {
						return errBusy
					}
					return c.then
				})
				if took := time.Since(start); !errors.Is(err, c.want) || took < c.wantEnd || took > c.wantEnd+time.Second {
					t.Errorf("got %v after %v, want %v within a second after %v", err, took, c.want, c.wantEnd)
				}
				if attempts > 25 || c.busyFor == 0 && attempts != 1 {
					t.Errorf("got %d attempts, want 1 without a refusal, and at most 25", attempts)
				}
			})
		})
	}
}
