package tap

import (
	"slices"
	"sync"
	"time"
)

const (
	// maxQueuedBytes limits the total size of the responses queued for one pod. A response counts as its packet length
	// plus entryOverheadBytes.
	maxQueuedBytes     = 128 << 10
	entryOverheadBytes = 256
)

// queuedResponse is a DNS response that is waiting to be inspected.
type queuedResponse struct {
	capturedResponse
	queuedAt time.Time
	released bool // the pod has already been sent this response, either by the tap or directly by the kernel
}

// podQueue is the FIFO of responses for the pod on one interface.
type podQueue struct {
	responses    []*queuedResponse
	queuedBytes  int
	inRoundRobin bool // the interface is in fairQueue.roundRobin
}

// fairQueue dequeues responses round-robin across pods, one response per turn, so that a busy pod cannot starve the
// others.
type fairQueue struct {
	mu          sync.Mutex
	byInterface map[int]*podQueue
	roundRobin  []int // interface indexes with queued responses, next first
	// responses that the pod does not get until the tap forwards them, oldest first; entries marked as released are
	// removed lazily
	held  []*queuedResponse
	ready chan struct{}
}

func newFairQueue() *fairQueue {
	return &fairQueue{byInterface: map[int]*podQueue{}, ready: make(chan struct{}, 1)}
}

// put enqueues a response. It returns false if the pod's queue is full.
func (q *fairQueue) put(a capturedResponse, now time.Time) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	l := q.byInterface[a.ifindex]
	if l == nil {
		l = &podQueue{}
		q.byInterface[a.ifindex] = l
	}
	if l.queuedBytes+len(a.packet)+entryOverheadBytes > maxQueuedBytes {
		return false
	}
	w := &queuedResponse{a, now, !a.held}
	l.responses, l.queuedBytes = append(l.responses, w), l.queuedBytes+len(a.packet)+entryOverheadBytes
	if a.held {
		q.held = append(q.held, w)
	}
	if !l.inRoundRobin {
		l.inRoundRobin, q.roundRobin = true, append(q.roundRobin, a.ifindex)
	}
	select {
	case q.ready <- struct{}{}:
	default:
	}
	return true
}

// take dequeues the next response, or returns nil if there is none.
func (q *fairQueue) take() *queuedResponse {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.roundRobin) == 0 {
		return nil
	}
	link := q.roundRobin[0]
	q.roundRobin = q.roundRobin[1:]
	l := q.byInterface[link]
	w := l.responses[0]
	l.responses, l.queuedBytes = l.responses[1:], l.queuedBytes-len(w.packet)-entryOverheadBytes
	if len(l.responses) == 0 {
		delete(q.byInterface, link)
	} else {
		q.roundRobin = append(q.roundRobin, link)
	}
	return w
}

// release marks w as released. It returns true if w had not been released before, in which case the caller must forward
// the response to the pod.
func (q *fairQueue) release(w *queuedResponse) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	was := w.released
	w.released = true
	return !was
}

// releaseOverdue finds the responses that were queued before the given time and have not been forwarded yet, marks them
// as released, and returns them. The caller must forward them to their pods. The responses stay queued for inspection.
func (q *fairQueue) releaseOverdue(before time.Time) (out []*queuedResponse) {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := slices.IndexFunc(q.held, func(w *queuedResponse) bool { return !w.released && !w.queuedAt.Before(before) })
	if n < 0 {
		n = len(q.held)
	}
	for _, w := range q.held[:n] {
		if !w.released {
			w.released = true
			out = append(out, w)
		}
	}
	q.held = slices.Clone(q.held[n:])
	return out
}
