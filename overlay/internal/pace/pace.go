// Package pace limits how often the mesh reacts to a burst of events.
//
// During a cold start, a key rotation or the end of a partition, every node causes a few events on every other node.
// Each reaction reads the state of all peers, so reacting to each event would cost every node time that is quadratic in
// the number of nodes. A pause that grows with that number keeps the cost per second level instead.
//
// Invariants: an event after a quiet period is handled at once, and the last event of a burst is never lost.
package pace

import (
	"sync"
	"time"
)

const (
	pausePerNode = 4 * time.Millisecond
	// maxPause is the interval at which a key rotation or a negotiation takes its steps anyway.
	maxPause = 500 * time.Millisecond
)

// pause returns the minimum time between two reactions in a mesh of the given size.
func pause(nodes int) time.Duration { return min(time.Duration(nodes)*pausePerNode, maxPause) }

// A pause grows by up to maxStretch under load, so a small mesh stays quick in any case.
const (
	maxStretch   = 10
	pausePerWork = 15
	// maxPauseAfterWork is less than the three seconds after which a peer repeats its request for a preshared key.
	maxPauseAfterWork = 2 * time.Second
	maxBurstPause     = time.Second
)

// PauseAfter returns the pause after a reaction that took the given time. A node that is short of CPU time thus reacts
// less often, to more events at once.
func PauseAfter(nodes int, took time.Duration) time.Duration {
	return max(pause(nodes), min(pausePerWork*took, maxStretch*pause(nodes), maxPauseAfterWork))
}

// Throttle coalesces notifications. The zero value is ready to use, and safe for concurrent use.
type Throttle struct {
	mu    sync.Mutex
	next  time.Time     // when the pause after the latest notification ends
	pause time.Duration // the length of that pause
	due   bool          // a notification is scheduled for that time
}

// Notify calls notify now, or when the pause after the previous call of notify has passed. That pause starts at
// Pause(nodes), and doubles while the burst lasts.
func (t *Throttle) Notify(nodes int, notify func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	send := func() {
		if time.Since(t.next) >= t.pause {
			t.pause = 0
		}
		t.pause = max(pause(nodes), min(2*t.pause, maxStretch*pause(nodes), maxBurstPause))
		t.next, t.due = time.Now().Add(t.pause), false
		notify()
	}
	switch wait := time.Until(t.next); {
	case t.due:
	case wait <= 0:
		send()
	default:
		t.due = true
		time.AfterFunc(wait, func() {
			t.mu.Lock()
			defer t.mu.Unlock()
			send()
		})
	}
}
