package nldump

import (
	"errors"
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"
)

func TestRetryRepeatsOnlyInterruptedDumpsWithinLimits(t *testing.T) {
	for name, tt := range map[string]struct {
		duration                    time.Duration
		interruptions, wantAttempts int
		err                         error // of the last attempt
	}{
		"success":              {0, 0, 1, nil},
		"other error":          {0, 1, 2, io.EOF},
		"burst of changes":     {time.Millisecond, 1000, 1001, nil},
		"fast dump never ends": {minDuration / 100, 1000, 100, ErrInterrupted},
		"slow dump never ends": {minDuration, 1000, minAttempts, ErrInterrupted},
	} {
		synctest.Test(t, func(t *testing.T) {
			attempts := 0
			got, err := Retry(func() (int, error) {
				time.Sleep(tt.duration)
				if attempts++; attempts <= tt.interruptions {
					return attempts, fmt.Errorf("list: %w", ErrInterrupted)
				}
				return attempts, tt.err
			})
			if got != tt.wantAttempts || !errors.Is(err, tt.err) {
				t.Errorf("%s: got %v after %d attempts, want %v after %d", name, err, got, tt.err, tt.wantAttempts)
			}
		})
	}
}
