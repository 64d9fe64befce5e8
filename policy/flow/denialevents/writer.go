// Package denialevents creates a PolicyDenied Event on each local pod whose connection a policy denied.
//
// Input: flow records and the node's attachments. Output: Events.
//
// Agents may only create Events, so they share the cluster-wide limit through names: a client namespace has a fixed
// number of Event names per namespace and window, and the API server rejects a name that another node has used.
//
// Invariants:
//   - Every limit is charged to the client's namespace, and namespaces take turns. One namespace's flood therefore
//     suppresses only the Events about its own connections.
//   - The number of stored Events does not depend on the number of nodes, and the rate of requests has a cluster-wide
//     ceiling.
//   - An Event names no policy that selects only pods of another namespace.
//
// Out of scope: Events about nodes and policies (package events), which have their own limit.
package denialevents

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	eventsv1 "k8s.io/api/events/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
)

const (
	// Before each request, a node waits minDelay plus a random time of up to delayPerNode for each node. All nodes
	// together then make about 100 requests per second at most.
	minDelay     = 100 * time.Millisecond
	delayPerNode = 20 * time.Millisecond
	// retryDelay is the delay after a request that did not reach the API server.
	retryDelay = 15 * time.Second
	// maxInstanceBytes is the API server's limit for reportingInstance, which a node's name may exceed.
	maxInstanceBytes = 128
)

// Options holds the dependencies of a Writer.
type Options struct {
	Log    *slog.Logger
	Client kubernetes.Interface
	Node   string
	// Follow calls handle with the node's selected records, until ctx is canceled.
	Follow      func(ctx context.Context, s flow.Subscription, handle func([]flow.Record)) error
	Attachments func() []cni.Attachment
	NodeCount   func() int
	// IsProbe reports whether a connection from client belongs to `kith why --probe`, whose denials get no Event.
	IsProbe func(client netip.AddrPort) bool
}

// Counts is the number of denials by what became of their Event. Repeats of a reported denial are not counted.
type Counts struct{ Created, Limited, Failed uint64 }

// Writer turns flow records into Events.
type Writer struct {
	Options
	queued task.Signal

	mu          sync.Mutex
	counters    counters
	pending     map[string][]denial // by client namespace
	roundRobin  []string            // the keys of pending, in the order in which they are served
	counts      Counts
	lastWarning time.Time
}

// New returns a Writer. Run starts it.
func New(o Options) *Writer {
	return &Writer{Options: o, counters: counters{}, pending: map[string][]denial{}}
}

// Counts returns the totals since the agent started.
func (w *Writer) Counts() Counts {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.counts
}

// Run creates Events until ctx is canceled.
func (w *Writer) Run(ctx context.Context) error {
	var writer sync.WaitGroup
	writer.Go(func() { w.writeLoop(ctx) })
	if err := w.Follow(ctx, flow.Subscription{Verdict: flow.Denied}, w.enqueue); err != nil {
		w.Log.Debug("creating no PolicyDenied Events", "error", err)
	}
	writer.Wait()
	return nil
}

// enqueue queues the denials that are new and within the node's limits.
func (w *Writer) enqueue(records []flow.Record) {
	local, nodes, now := w.Attachments(), w.NodeCount(), time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.counters.expire(now)
	for _, r := range records {
		if w.IsProbe(netip.AddrPortFrom(r.Source.Address, r.Source.Port)) {
			continue
		}
		for _, d := range denialsOf(r, local) {
			w.admitLocked(d, nodes, now)
		}
	}
}

func (w *Writer) admitLocked(d denial, nodes int, now time.Time) {
	c := w.counters
	if c[d.repeatKey()].n > 0 {
		return
	}
	if c[d.peerKey()].n >= maxPerPeer || c[d.podKey()].n >= maxPerPod || c[d.requestKey()].n >= d.maxRequests(nodes) {
		w.counts.Limited++
		return
	}
	c.add(d.repeatKey(), now)
	c.add(d.requestKey(), now)
	if perPeer, perPod := c.add(d.peerKey(), now), c.add(d.podKey(), now); perPeer == maxPerPeer || perPod == maxPerPod {
		d.message += limitNotice
	}
	if len(w.pending[d.clientNamespace]) == 0 {
		w.roundRobin = append(w.roundRobin, d.clientNamespace)
	}
	w.pending[d.clientNamespace] = append(w.pending[d.clientNamespace], d)
	w.queued.Notify()
}

// next removes the oldest denial of the namespace whose turn it is.
func (w *Writer) next() (denial, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.roundRobin) == 0 {
		return denial{}, false
	}
	namespace := w.roundRobin[0]
	d, rest := w.pending[namespace][0], w.pending[namespace][1:]
	w.roundRobin = slices.Delete(w.roundRobin, 0, 1)
	delete(w.pending, namespace)
	if len(rest) > 0 {
		w.pending[namespace], w.roundRobin = rest, append(w.roundRobin, namespace)
	}
	return d, true
}

func (w *Writer) writeLoop(ctx context.Context) {
	queued := w.queued.Subscribe()
	for ctx.Err() == nil {
		d, found := w.next()
		if found {
			w.count(w.write(ctx, d))
			continue
		}
		select {
		case <-ctx.Done():
		case <-queued:
		}
	}
}

var (
	errLimited = errors.New("the limit of Events is reached")
	errExpired = errors.New("the API server was unreachable or busy for ten minutes")
)

// write creates the Event of d under the first of its names that is free.
func (w *Writer) write(ctx context.Context, d denial) error {
	for i, name := range w.candidateNames(d) {
		// admitLocked has counted the first request.
		if i > 0 && !w.reserveRequest(d) {
			break
		}
		switch err := w.createWithRetry(ctx, d, name); {
		case err == nil:
			w.markTaken(d.nameKey(name), d.id())
			return nil
		case apierrors.IsAlreadyExists(err):
			w.markTaken(d.nameKey(name), "")
		default:
			return err
		}
	}
	return errLimited
}

// candidateNames returns the Event names to try for d: its first namesPerDenial names, without the names that are known
// to be taken. A name that this node has used for another denial does not count toward namesPerDenial, because it
// cannot hold another replica's Event for d.
func (w *Writer) candidateNames(d denial) []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	names := slices.DeleteFunc(d.eventNames(), func(name string) bool {
		usedFor := w.counters[d.nameKey(name)].usedFor
		return usedFor != "" && usedFor != d.id()
	})
	return slices.DeleteFunc(names[:min(len(names), namesPerDenial)], func(name string) bool { return w.counters[d.nameKey(name)].n > 0 })
}

func (w *Writer) markTaken(name limitKey, usedFor string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.counters[name] = counter{n: 1, expires: time.Now().Add(window), usedFor: usedFor}
}

// reserveRequest counts a request for d, and reports whether it is within the limit.
func (w *Writer) reserveRequest(d denial) bool {
	limit := d.maxRequests(w.NodeCount())
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.counters.add(d.requestKey(), time.Now()) <= limit
}

// createWithRetry creates an Event, and retries for one window while the API server is unreachable. It does not retry
// after a response, because one namespace's quota or webhook would then delay the others.
func (w *Writer) createWithRetry(ctx context.Context, d denial, name string) error {
	delay := minDelay + rand.N(delayPerNode*time.Duration(max(w.NodeCount(), 1)))
	for ; time.Since(d.at) < window; delay = max(delay, retryDelay) {
		if !task.Sleep(ctx, delay) {
			return ctx.Err()
		}
		err := w.create(ctx, d, name)
		if response := apierrors.APIStatus(nil); err == nil || errors.As(err, &response) {
			return err
		}
	}
	return errExpired
}

func (w *Writer) create(ctx context.Context, d denial, name string) error {
	ctx, cancel := context.WithTimeout(ctx, apiwatch.RequestTimeout)
	defer cancel()
	_, err := w.Client.EventsV1().Events(d.pod.Namespace).Create(ctx, &eventsv1.Event{
		ObjectMeta: metav1.ObjectMeta{Name: name, Namespace: d.pod.Namespace}, EventTime: metav1.NewMicroTime(d.at),
		ReportingController: "kith.network/agent", ReportingInstance: w.Node[:min(len(w.Node), maxInstanceBytes)],
		Type: corev1.EventTypeWarning, Action: "Enforce", Reason: "PolicyDenied", Note: d.message,
		Regarding: corev1.ObjectReference{APIVersion: "v1", Kind: "Pod", Namespace: d.pod.Namespace, Name: d.pod.Name, UID: types.UID(d.pod.UID)},
	}, metav1.CreateOptions{})
	return err
}

// count records the result of write. It logs at most one failure per window.
func (w *Writer) count(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case err == nil:
		w.counts.Created++
	case errors.Is(err, errLimited):
		w.counts.Limited++
	case errors.Is(err, context.Canceled), apierrors.HasStatusCause(err, corev1.NamespaceTerminatingCause):
	default:
		w.counts.Failed++
		if time.Since(w.lastWarning) >= window {
			w.lastWarning = time.Now()
			w.Log.Warn("failed to create a PolicyDenied Event", "error", err)
		}
	}
}
