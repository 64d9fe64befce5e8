package overlap

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/task"
)

func TestAttemptsOverlapWithinTheirRateLimit(t *testing.T) {
	failure := errors.New("failure")
	for name, tt := range map[string]struct {
		delay      time.Duration
		err        error
		outdated   bool // every 100 ms
		wantStarts []float64
		wantEnd    float64
	}{
		"prompt answer":       {wantStarts: []float64{0}},
		"late answer":         {delay: 15 * time.Second, wantStarts: []float64{0, 10}, wantEnd: 15},
		"no answer":           {delay: time.Hour, wantStarts: []float64{0, 10, 20}, wantEnd: 25},
		"errors":              {err: failure, wantStarts: []float64{0, 2, 6, 14, 22}, wantEnd: 25},
		"timeouts":            {delay: 13 * time.Second, err: failure, wantStarts: []float64{0, 10, 20}, wantEnd: 25},
		"outdated and late":   {delay: 4 * time.Second, outdated: true, wantStarts: []float64{0, 0.1, 0.6, 1.6, 3.1}, wantEnd: 4},
		"outdated and errors": {err: failure, outdated: true, wantStarts: []float64{0, 2, 6, 14, 22}, wantEnd: 25},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
			defer cancel()
			began, outdated := time.Now(), make(chan struct{}, 1)
			go func() {
				for tt.outdated && task.Sleep(ctx, 100*time.Millisecond) {
					task.Wake(outdated)
				}
			}()
			var mu sync.Mutex
			var starts []float64
			Repeat(ctx, Schedule{
				MaxInterval: func() time.Duration { return 10 * time.Second },
				Backoff:     task.Backoff{Initial: 2 * time.Second, Max: 8 * time.Second}, Outdated: outdated,
			}, func(ctx context.Context) (struct{}, error) {
				mu.Lock()
				starts = append(starts, time.Since(began).Seconds())
				mu.Unlock()
				task.Sleep(ctx, tt.delay)
				return struct{}{}, tt.err
			}, func(_ struct{}, err error) bool { return err == nil })
			if end := time.Since(began).Seconds(); !slices.Equal(starts, tt.wantStarts) || end != tt.wantEnd {
				t.Errorf("%s: got attempts at %v s and the end at %v s, want %v and %v", name, starts, end, tt.wantStarts, tt.wantEnd)
			}
		})
	}
}
