package pace

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestThrottleSendsTheFirstAndLastNotificationOfABurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const nodes = 50
		var throttle Throttle
		start, sent := time.Now(), make(chan time.Duration, 2*nodes)
		notify := func() { throttle.Notify(nodes, func() { sent <- time.Since(start) }) }
		for range nodes {
			notify()
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Minute - time.Since(start))
		notify()
		close(sent)
		var got []time.Duration
		for at := range sent {
			got = append(got, at)
		}
		if want := []time.Duration{0, pause(nodes), time.Minute}; !slices.Equal(got, want) {
			t.Errorf("got notifications at %v, want %v", got, want)
		}
	})
}

func TestThrottleSlowsDownDuringALongBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var throttle Throttle
		sent := make(chan struct{}, 100)
		for range cap(sent) {
			throttle.Notify(50, func() { sent <- struct{}{} })
			time.Sleep(100 * time.Millisecond)
		}
		if got := len(sent); got < 10 || got > 13 {
			t.Errorf("got %d notifications in ten seconds, want about one a second", got)
		}
	})
}
