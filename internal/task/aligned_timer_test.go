package task

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestTimersWithSamePeriodFireTogether checks that goroutines that call AfterAligned with the same period wake
// together, once per period, regardless of when they started.
func TestTimersWithSamePeriodFireTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		woken := make(chan time.Time)
		for i := range 5 {
			time.Sleep(time.Duration(i) * 130 * time.Millisecond)
			go func() {
				for range 3 {
					woken <- <-AfterAligned(2 * time.Second)
				}
			}()
		}
		times := map[time.Time]int{}
		for range 15 {
			times[(<-woken).Round(0)]++
		}
		if len(times) != 3 {
			t.Errorf("got wakeups at %v, want 3 distinct times", times)
		}
		for at, n := range times {
			if n != 5 || !at.Equal(at.Truncate(2*time.Second)) {
				t.Errorf("got %d wakeups at %v, want 5 at a multiple of the period", n, at)
			}
		}
	})
}
