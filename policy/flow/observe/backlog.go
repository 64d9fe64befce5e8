package observe

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/kithnet/kith/policy/flow"
)

// backlog queues the kernel events of one verdict until they are converted to flow records, and stores the finished
// records. Each verdict has its own backlog, so that allowed traffic cannot displace denied traffic.
type backlog struct {
	verdict        flow.Verdict
	maxPending     int
	namespaceOf    func(flow.KernelEvent) string // returns the namespace of an event's local pod, or ""
	limiters       map[string]*rate.Limiter      // by namespace; only for allowed connections
	pending        []flow.KernelEvent            // queued events, without duplicates
	occurrences    map[flow.KernelEvent]uint64   // number of occurrences of each pending event, by batchKey
	countBySource  map[netip.Addr]int            // length of pending, by source IP
	connectionEnds []connectionEnd
	onStored       func()             // if set, must be called at least once when the pending events are stored
	lostByCause    map[loss]uint64    // number of lost records
	lastLossReport map[loss]time.Time // has the losses that were recorded within the last flow.MergeWindow
	ring           *flow.Ring
}

// loss is the cause of lost records, and their namespace if that is known.
type loss struct{ cause, namespace string }

// connectionEnd is a conntrack destroy event, with the direction (ingress or egress) of the flow record that should get
// the connection's final statistics.
type connectionEnd struct {
	direction flow.Direction
	flow.ConntrackEvent
}

func newBacklog(v flow.Verdict, maxPending, memory int) *backlog {
	return &backlog{
		verdict: v, maxPending: maxPending, limiters: map[string]*rate.Limiter{}, occurrences: map[flow.KernelEvent]uint64{}, countBySource: map[netip.Addr]int{},
		lostByCause: map[loss]uint64{}, lastLossReport: map[loss]time.Time{}, ring: flow.NewRing(memory),
	}
}

// dedupKey returns e without the fields that differ between retries of one connection: the time and the source port.
func dedupKey(e flow.KernelEvent) flow.KernelEvent {
	e.At, e.Source = time.Time{}, netip.AddrPortFrom(e.Source.Addr(), 0)
	return e
}

// batchKey is like dedupKey, but keeps a possible lookup apart, so that a late notice removes no query of the pod
// itself.
func batchKey(e flow.KernelEvent) flow.KernelEvent {
	key := dedupKey(e)
	if mayHaveNotice(e) && e.Destination.Port() == dnsPort {
		key.Source = e.Source
	}
	return key
}

func (b *backlog) add(e flow.KernelEvent) {
	k := batchKey(e)
	switch _, isPending := b.occurrences[k]; {
	case isPending:
		b.occurrences[k]++
	case !b.withinNamespaceLimit(e) || len(b.pending) >= b.maxPending && !b.makeRoomFor(e.Source.Addr()):
		b.lostByCause[loss{causeRateLimit, b.namespaceOf(e)}]++
	default:
		b.pending = append(b.pending, e)
		b.occurrences[k] = 1
		b.countBySource[e.Source.Addr()]++
	}
}

// withinNamespaceLimit counts an allowed connection against its namespace's limit. The kernel limits denials.
func (b *backlog) withinNamespaceLimit(e flow.KernelEvent) bool {
	if b.verdict != flow.Allowed {
		return true
	}
	namespace := b.namespaceOf(e)
	if b.limiters[namespace] == nil {
		b.limiters[namespace] = rate.NewLimiter(allowedRate, allowedBurst)
	}
	return b.limiters[namespace].AllowN(e.At, 1)
}

// makeRoomFor drops a denial of the source that has the most, if that is at least two more than the given source has,
// so that one client's flood does not hide another's denial. It reports whether it dropped one. Allowed connections
// are too frequent to pay for this search.
func (b *backlog) makeRoomFor(source netip.Addr) bool {
	if b.verdict != flow.Denied {
		return false
	}
	victim, most := -1, b.countBySource[source]+1
	for i, e := range slices.Backward(b.pending) {
		if n := b.countBySource[e.Source.Addr()]; n > most {
			victim, most = i, n
		}
	}
	if victim < 0 {
		return false
	}
	k := batchKey(b.pending[victim])
	b.lostByCause[loss{causeRateLimit, b.namespaceOf(b.pending[victim])}] += b.occurrences[k]
	delete(b.occurrences, k)
	b.countBySource[k.Source.Addr()]--
	b.pending = slices.Delete(b.pending, victim, victim+1)
	return true
}

// addConnectionEnd queues a conntrack destroy event for the next batch, by which time the connection's record exists.
// If the queue is full, the event is dropped and the record never gets its final statistics.
func (b *backlog) addConnectionEnd(direction flow.Direction, e flow.ConntrackEvent) {
	if len(b.connectionEnds) < maxPendingConnectionEnds {
		b.connectionEnds = append(b.connectionEnds, connectionEnd{direction, e})
	}
}

// eventBatch holds the events that are taken from a backlog and converted to flow records together.
type eventBatch struct {
	events         []flow.KernelEvent
	occurrences    map[flow.KernelEvent]uint64
	connectionEnds []connectionEnd
	losses         []loss
	onStored       func()
}

// takeBatch removes and returns the pending events.
func (b *backlog) takeBatch() eventBatch {
	batch := eventBatch{b.pending, b.occurrences, b.connectionEnds, slices.Collect(maps.Keys(b.lostByCause)), b.onStored}
	b.pending, b.onStored = nil, nil
	if batch.onStored == nil {
		batch.onStored = func() {}
	}
	clear(b.countBySource)
	b.occurrences = map[flow.KernelEvent]uint64{}
	b.connectionEnds = make([]connectionEnd, 0, len(b.connectionEnds))
	return batch
}

// finishBatch applies the conntrack destroy events of a batch whose records are stored, and adds records that report
// losses. It reports whether merged repeats or losses remain to be stored, in which case the caller must call it again
// later.
func (b *backlog) finishBatch(batch eventBatch, node string, now time.Time) bool {
	for _, e := range batch.connectionEnds {
		b.ring.SetFinalStats(e.direction, e.ConntrackEvent)
	}
	maps.DeleteFunc(b.limiters, func(_ string, l *rate.Limiter) bool { return l.TokensAt(now) >= allowedBurst })
	maps.DeleteFunc(b.lastLossReport, func(_ loss, at time.Time) bool { return now.Sub(at) >= flow.MergeWindow })
	for _, l := range slices.SortedFunc(maps.Keys(b.lostByCause), func(x, y loss) int { return cmp.Compare(x.cause+x.namespace, y.cause+y.namespace) }) {
		if _, isRecent := b.lastLossReport[l]; !isRecent {
			b.ring.AddLoss(flow.Record{Time: now, Node: node, Verdict: b.verdict, Lost: b.lostByCause[l], LossCause: l.cause, LostInNamespace: l.namespace})
			b.lastLossReport[l] = now
			delete(b.lostByCause, l)
		}
	}
	return b.ring.FlushDue(now) || len(b.lostByCause) > 0
}
