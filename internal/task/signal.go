package task

import (
	"context"
	"slices"
	"sync"
)

// Signal notifies subscribers that some state has changed. It carries no data, so a subscriber must read the state
// again. Notifications may be coalesced, but the last one is never lost. The zero value is ready to use, and safe for
// concurrent use.
type Signal struct {
	mu          sync.Mutex
	notified    bool
	subscribers []chan struct{}
}

// Notify wakes all subscribers without blocking.
func (s *Signal) Notify() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.notified = true
	for _, c := range s.subscribers {
		Wake(c)
	}
}

// Subscribe returns a new channel that receives after every Notify, and immediately if Notify was called earlier. The
// subscription lasts until Unsubscribe, so subscribe before a loop and not inside it.
func (s *Signal) Subscribe() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := make(chan struct{}, 1)
	if s.notified {
		Wake(c)
	}
	s.subscribers = append(s.subscribers, c)
	return c
}

// Unsubscribe removes a channel that Subscribe returned. A subscriber that does not live as long as the Signal must
// call it.
func (s *Signal) Unsubscribe(c <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.subscribers = slices.DeleteFunc(s.subscribers, func(have chan struct{}) bool { return have == c })
}

// Wake sends on c unless that would block. With a buffer of one, c then holds one pending notification.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// OnEach calls do whenever signal receives, until ctx is canceled.
func OnEach(ctx context.Context, signal <-chan struct{}, do func()) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-signal:
			do()
		}
	}
}
