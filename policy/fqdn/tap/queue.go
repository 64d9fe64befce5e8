package tap

import (
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/task"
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
	responses   []*queuedResponse
	queuedBytes int
}

// namespaceQueue schedules the pods of one namespace.
type namespaceQueue struct {
	roundRobin []int // interface indexes with queued responses, next first
	// usedTime is the time spent on the namespace's responses, plus the queue's virtualTime when the namespace joined.
	usedTime time.Duration
}

// fairQueue divides the time for inspection equally between the namespaces with queued responses, however many pods
// they have and however long their responses take (start-time fair queuing). The pods of a namespace take turns, with
// one response each.
type fairQueue struct {
	mu          sync.Mutex
	byInterface map[int]*podQueue
	byNamespace map[string]*namespaceQueue
	virtualTime time.Duration // usedTime of the namespace of the last dequeued response, at that moment
	// responses that the pod does not get until the tap forwards them, oldest first; entries marked as released are
	// removed lazily
	held         []*queuedResponse
	ready        chan struct{}
	emptyWaiters []chan struct{} // closed when take finds no response
}

func newFairQueue() *fairQueue {
	return &fairQueue{byInterface: map[int]*podQueue{}, byNamespace: map[string]*namespaceQueue{}, ready: make(chan struct{}, 1)}
}

// put enqueues a response. It returns false if the pod's queue is full.
func (q *fairQueue) put(response capturedResponse, now time.Time) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	pod := q.byInterface[response.ifindex]
	if pod == nil {
		pod = &podQueue{}
		q.byInterface[response.ifindex] = pod
		n := q.queueOf(response.namespace)
		n.roundRobin = append(n.roundRobin, response.ifindex)
	} else if pod.queuedBytes+len(response.packet)+entryOverheadBytes > maxQueuedBytes {
		return false
	}
	queued := &queuedResponse{response, now, !response.held}
	pod.responses, pod.queuedBytes = append(pod.responses, queued), pod.queuedBytes+len(response.packet)+entryOverheadBytes
	if response.held {
		q.held = append(q.held, queued)
	}
	task.Wake(q.ready)
	return true
}

// closeWhenEmpty closes done once the queue is empty and its last response is inspected.
func (q *fairQueue) closeWhenEmpty(done chan struct{}) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.emptyWaiters = append(q.emptyWaiters, done)
	task.Wake(q.ready)
}

func (q *fairQueue) queueOf(namespace string) *namespaceQueue {
	if q.byNamespace[namespace] == nil {
		q.byNamespace[namespace] = &namespaceQueue{usedTime: q.virtualTime}
	}
	return q.byNamespace[namespace]
}

// take dequeues the next response, or returns nil if there is none. The caller must charge for its inspection.
func (q *fairQueue) take() *queuedResponse {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := q.nextNamespace()
	if n == nil {
		clear(q.byNamespace) // time that no other namespace wanted is not held against any
		for _, done := range q.emptyWaiters {
			close(done)
		}
		q.emptyWaiters = nil
		return nil
	}
	q.virtualTime = n.usedTime
	link := n.roundRobin[0]
	n.roundRobin = n.roundRobin[1:]
	pod := q.byInterface[link]
	queued := pod.responses[0]
	pod.responses, pod.queuedBytes = pod.responses[1:], pod.queuedBytes-len(queued.packet)-entryOverheadBytes
	if len(pod.responses) == 0 {
		delete(q.byInterface, link)
	} else {
		n.roundRobin = append(n.roundRobin, link)
	}
	return queued
}

// nextNamespace returns the namespace with queued responses that has used the least time, or nil. It deletes the idle
// namespaces that the others have caught up with.
func (q *fairQueue) nextNamespace() (next *namespaceQueue) {
	for name, n := range q.byNamespace {
		switch {
		case len(n.roundRobin) == 0 && n.usedTime <= q.virtualTime:
			delete(q.byNamespace, name)
		case len(n.roundRobin) > 0 && (next == nil || n.usedTime < next.usedTime):
			next = n
		}
	}
	return next
}

// charge adds the time that the inspection of a response took to its namespace.
func (q *fairQueue) charge(queued *queuedResponse, elapsed time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.queueOf(queued.namespace).usedTime += elapsed
}

// release marks a response as released. It returns true if it had not been released before, in which case the caller
// must forward the response to the pod.
func (q *fairQueue) release(queued *queuedResponse) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	was := queued.released
	queued.released = true
	return !was
}

// releaseOverdue finds the responses that were queued before the given time and have not been forwarded yet, marks them
// as released, and returns them. The caller must forward them to their pods. The responses stay queued for inspection.
func (q *fairQueue) releaseOverdue(before time.Time) (out []*queuedResponse) {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := slices.IndexFunc(q.held, func(queued *queuedResponse) bool { return !queued.released && !queued.queuedAt.Before(before) })
	if n < 0 {
		n = len(q.held)
	}
	for _, queued := range q.held[:n] {
		if !queued.released {
			queued.released = true
			out = append(out, queued)
		}
	}
	q.held = slices.Clone(q.held[n:])
	return out
}
