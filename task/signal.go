package task

import (
	"slices"
	"sync"
)

// Signal says that something has changed, but not what: who receives it looks. Several changes may be received as one, and
// the last is always received. The zero Signal is ready to use, by several goroutines at once.
type Signal struct {
	mu          sync.Mutex
	given       bool
	subscribers []chan struct{}
}

// Notify wakes all subscribers. It does not wait for them.
func (s *Signal) Notify() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.given = true
	for _, c := range s.subscribers {
		notify(c)
	}
}

// Subscribe returns a channel of its own, which receives after every Notify, and at once if there was one before. It lasts
// until Unsubscribe: subscribe before a loop, not in it.
func (s *Signal) Subscribe() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := make(chan struct{}, 1)
	if s.given {
		notify(c)
	}
	s.subscribers = append(s.subscribers, c)
	return c
}

// Unsubscribe forgets a channel that Subscribe returned. A subscriber that ends before the Signal does must call it.
func (s *Signal) Unsubscribe(c <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.subscribers = slices.DeleteFunc(s.subscribers, func(have chan struct{}) bool { return have == c })
}

func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default: // it will look anyway
	}
}
