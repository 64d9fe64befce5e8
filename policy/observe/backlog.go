package observe

import (
	"net/netip"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// backlog holds the kernel events of one verdict that await attribution, and the ring of finished records. Each verdict
// has its own backlog, so that allowed traffic cannot displace denied traffic.
type backlog struct {
	verdict flow.Verdict
	most    int
	waiting []flow.Sight          // the first event of each group of duplicates
	counts  map[flow.Sight]uint64 // number of duplicates, by dedupKey
	over    []ending
	lost    map[string]uint64    // number of lost records, by cause
	said    map[string]time.Time // when a loss was last recorded, by cause
	ring    *flow.Ring
}

// connectionEnd is a conntrack destroy event, with the direction whose record it completes.
type ending struct {
	at flow.End
	flow.Event
}

func newBacklog(v flow.Verdict, most, memory int) *backlog {
	return &backlog{verdict: v, most: most, counts: map[flow.Sight]uint64{}, lost: map[string]uint64{}, said: map[string]time.Time{}, ring: flow.NewRing(memory)}
}

// dedupKey clears the fields that differ between retries of one connection: the time and the source port.
func key(s flow.Sight) flow.Sight {
	s.At, s.Source = time.Time{}, netip.AddrPortFrom(s.Source.Addr(), 0)
	return s
}

func (b *backlog) take(s flow.Sight) {
	k := key(s)
	switch _, waits := b.counts[k]; {
	case waits:
		b.counts[k]++
	case len(b.waiting) == b.most:
		b.lost[tooMany]++
	default:
		b.waiting = append(b.waiting, s)
		b.counts[k] = 1
	}
}

// addConnectionEnd queues the end of a connection until its record exists. If the queue is full, the record never gets
// its final statistics.
func (b *backlog) end(at flow.End, e flow.Event) {
	if len(b.over) < mostOver {
		b.over = append(b.over, ending{at, e})
	}
}

// eventBatch is the events taken from a backlog for one round of attribution.
type turn struct {
	waiting []flow.Sight
	counts  map[flow.Sight]uint64
	over    []ending
}

// takeBatch removes and returns the pending events.
func (b *backlog) begin() turn {
	t := turn{b.waiting, b.counts, b.over}
	b.waiting, b.counts, b.over = nil, map[flow.Sight]uint64{}, make([]ending, 0, len(b.over))
	return t
}

// storeBatch adds a batch's records, connection ends and loss records to the ring. It reports whether it must be called
// again later, to flush merged repeats or unreported losses.
func (b *backlog) finish(t turn, records []flow.Record, node string, now time.Time) bool {
	for i, r := range records {
		for range t.counts[key(t.waiting[i])] {
			b.ring.Add(r)
		}
	}
	for _, e := range t.over {
		b.ring.End(e.at, e.Event)
	}
	for _, cause := range []string{tooMany, unheard, uncounted} {
		if n := b.lost[cause]; n > 0 && now.Sub(b.said[cause]) >= flow.Window {
			b.ring.Lose(flow.Record{Time: now, Node: node, Verdict: b.verdict, Lost: n, Cause: cause})
			b.said[cause] = now
			delete(b.lost, cause)
		}
	}
	return b.ring.Settle(now) || len(b.lost) > 0
}
