package tap

import (
	"slices"
	"sync"
	"time"
)

const (
	// maxQueuedBytes limits the responses queued for one pod. Each counts as its packet's length plus
	// entryOverheadBytes.
	mostWaiting = 128 << 10
	besides     = 256
)

// queuedResponse is a DNS response that is waiting to be inspected.
type waiting struct {
	answer
	since time.Time
	on    bool // already forwarded, or never held
}

// podQueue is the FIFO of responses for the pod on one interface.
type line struct {
	first  []*waiting
	bytes  int
	queued bool // the interface is in fairQueue.roundRobin
}

// fairQueue dequeues responses round-robin across pods, one response per turn, so that a busy pod cannot starve the
// others.
type queue struct {
	mu    sync.Mutex
	lines map[int]*line
	turns []int      // interface indexes with queued responses, next first
	held  []*waiting // held responses, oldest first; may include released ones
	ready chan struct{}
}

func newQueue() *queue { return &queue{lines: map[int]*line{}, ready: make(chan struct{}, 1)} }

// put enqueues a response. It returns false if the pod's queue is full.
func (q *queue) put(a answer, now time.Time) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	l := q.lines[a.link]
	if l == nil {
		l = &line{}
		q.lines[a.link] = l
	}
	if l.bytes+len(a.packet)+besides > mostWaiting {
		return false
	}
	w := &waiting{a, now, !a.held}
	l.first, l.bytes = append(l.first, w), l.bytes+len(a.packet)+besides
	if a.held {
		q.held = append(q.held, w)
	}
	if !l.queued {
		l.queued, q.turns = true, append(q.turns, a.link)
	}
	select {
	case q.ready <- struct{}{}:
	default:
	}
	return true
}

// take dequeues the next response, or returns nil if there is none.
func (q *queue) take() *waiting {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.turns) == 0 {
		return nil
	}
	link := q.turns[0]
	q.turns = q.turns[1:]
	l := q.lines[link]
	w := l.first[0]
	l.first, l.bytes = l.first[1:], l.bytes-len(w.packet)-besides
	if len(l.first) == 0 {
		delete(q.lines, link)
	} else {
		q.turns = append(q.turns, link)
	}
	return w
}

// release marks w as released. It returns true if w was still held, in which case the caller must forward it.
func (q *queue) release(w *waiting) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	was := w.on
	w.on = true
	return !was
}

// releaseOverdue releases and returns the responses that were queued before the given time and are still held. The
// caller must forward them. They stay queued for inspection.
func (q *queue) overdue(before time.Time) (out []*waiting) {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := slices.IndexFunc(q.held, func(w *waiting) bool { return !w.on && !w.since.Before(before) })
	if n < 0 {
		n = len(q.held)
	}
	for _, w := range q.held[:n] {
		if !w.on {
			w.on = true
			out = append(out, w)
		}
	}
	q.held = slices.Clone(q.held[n:])
	return out
}
