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

// Pause returns the minimum time between two reactions in a mesh of the given size.
func Pause(nodes int) time.Duration { return min(time.Duration(nodes)*pausePerNode, maxPause) }

// Throttle coalesces notifications. The zero value is ready to use, and safe for concurrent use.
type Throttle struct {
	mu   sync.Mutex
	next time.Time // when the pause after the latest notification ends
	due  bool      // a notification is scheduled for that time
}

// Notify calls notify now, or when Pause(nodes) has passed since the previous call of notify.
func (t *Throttle) Notify(nodes int, notify func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	send := func() {
		t.next, t.due = time.Now().Add(Pause(nodes)), false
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
