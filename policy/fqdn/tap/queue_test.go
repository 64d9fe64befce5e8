package tap

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

// TestQueueIsRoundRobinAndBoundedPerPod checks that a pod with a full queue delays each other pod by only one response
// per turn.
func TestQueueIsRoundRobinAndBoundedPerPod(t *testing.T) {
	q, now := newFairQueue(), time.Now()
	put := 0
	for q.put(capturedResponse{packet: make([]byte, maxHeldBytes), ifindex: 1, held: true}, now) {
		put++
	}
	if limit := maxQueuedBytes / (maxHeldBytes + entryOverheadBytes); put != limit {
		t.Errorf("queued %d responses for one pod, want %d", put, limit)
	}
	for _, link := range []int{2, 3, 2} {
		if !q.put(capturedResponse{packet: make([]byte, 100), ifindex: link, held: true}, now) {
			t.Errorf("put failed for interface %d, whose queue is not full", link)
		}
	}
	for i, want := range []int{1, 2, 3, 1, 2, 1, 1} {
		if queued := q.take(); queued == nil || queued.ifindex != want {
			t.Fatalf("take %d: got %v, want interface %d", i, queued, want)
		}
	}
	if !q.put(capturedResponse{packet: make([]byte, maxHeldBytes), ifindex: 1}, now) {
		t.Error("put failed after responses were dequeued")
	}
}

// TestEachHeldResponseIsForwardedOnce interleaves put, take, release and releaseOverdue randomly. It checks that every
// held response (a response that only the tap can deliver to the pod) is forwarded exactly once.
func TestEachHeldResponseIsForwardedOnce(t *testing.T) {
	for seed := range testscale.Seeds(t, 200) {
		r, q, now := rand.New(rand.NewPCG(seed, 0)), newFairQueue(), time.Unix(0, 0)
		sent, total := map[*byte]int{}, 0
		send := func(response capturedResponse) { sent[&response.packet[0]]++ }
		inspecting := []*queuedResponse{}
		for range 300 {
			switch r.IntN(4) {
			case 0:
				response := capturedResponse{packet: make([]byte, 1+r.IntN(maxHeldBytes)), ifindex: r.IntN(3), held: r.IntN(4) > 0}
				if ok := q.put(response, now); response.held {
					if total++; !ok {
						send(response)
					}
				}
			case 1:
				if queued := q.take(); queued != nil {
					inspecting = append(inspecting, queued)
				}
			case 2:
				if len(inspecting) > 0 {
					if q.release(inspecting[0]) {
						send(inspecting[0].capturedResponse)
					}
					inspecting = inspecting[1:]
				}
			case 3:
				now = now.Add(time.Duration(r.IntN(1000)) * time.Millisecond)
				for _, queued := range q.releaseOverdue(now.Add(-maxHoldTime)) {
					if queued.queuedAt.Add(maxHoldTime).After(now) {
						t.Errorf("seed %d: released after %s, want at least %s", seed, now.Sub(queued.queuedAt), maxHoldTime)
					}
					send(queued.capturedResponse)
				}
			}
		}
		for _, queued := range q.releaseOverdue(now.Add(1)) {
			send(queued.capturedResponse)
		}
		if len(sent) != total {
			t.Fatalf("seed %d: held %d responses, but forwarded %d", seed, total, len(sent))
		}
		for _, n := range sent {
			if n != 1 {
				t.Fatalf("seed %d: forwarded a response %d times, want once", seed, n)
			}
		}
	}
}

// TestSocketBufferFitsAllResponsesAllowedByRateLimit checks that the NFLOG socket's receive buffer fits all responses
// that the rate limit lets through during two heartbeat timeouts, including the kernel's overhead per packet.
func TestSocketBufferFitsAllResponsesAllowedByRateLimit(t *testing.T) {
	const copied, doubled = 4096 + 256, 2
	if limit := nodeBurst + nodeRate*int(2*heartbeatTimeout/time.Second); limit*copied > doubled*heldSocketRcvBufBytes {
		t.Errorf("%d responses can be held, but the buffer fits only %d", limit, doubled*heldSocketRcvBufBytes/copied)
	}
}

// TestNamespacesGetEqualTime checks that a namespace with many pods and slow responses delays the fast responses of
// another namespace by at most one of its own, even if it queues only one at a time.
func TestNamespacesGetEqualTime(t *testing.T) {
	const victimResponses = 50
	cost := map[string]time.Duration{"greedy": 100 * time.Millisecond, "victim": time.Millisecond}
	for _, greedyPods := range []int{1, 100} {
		q := newFairQueue()
		put := func(namespace string, link int) {
			q.put(capturedResponse{packet: make([]byte, 100), ifindex: link, namespace: namespace}, time.Time{})
		}
		for link := range greedyPods {
			put("greedy", 1+link)
		}
		for range victimResponses {
			put("victim", 0)
		}
		served := map[string]int{}
		for served["victim"] < victimResponses {
			queued := q.take()
			served[queued.namespace]++
			if q.charge(queued, cost[queued.namespace]); queued.namespace == "greedy" {
				put("greedy", queued.ifindex)
			}
		}
		if served["greedy"] != 1 {
			t.Errorf("%d pods: %d slow responses came before the last fast one, want 1", greedyPods, served["greedy"])
		}
	}
}

// TestOneNamespaceCannotOverflowCopySocket allows for the kernel's overhead, which can double the size of a packet.
func TestOneNamespaceCannotOverflowCopySocket(t *testing.T) {
	if burst := namespaceBurst * 2 * maxInspectedBytes; burst > copySocketRcvBufBytes {
		t.Errorf("a namespace's burst takes %d bytes, want at most half of the buffer, which the kernel doubles", burst)
	}
}
