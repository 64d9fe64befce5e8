package podrange

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/problems"
)

// minReadInterval limits the cost of frequent reports, because a scan of the range leaves many addresses to read.
const minReadInterval = 10 * time.Second

// DropTracker finds the addresses for which the guard keeps dropping packets. A pod on a new Node is dropped only until
// the agent sees that Node, so such an address is probably a real host's. The zero value is ready to use.
type DropTracker struct {
	mu       sync.Mutex
	lastRead time.Time
	spans    map[netip.Addr]dropSpan
}

// dropSpan is the time from the first to the last drop of a series.
type dropSpan struct{ first, last time.Time }

// Problems returns the problem for the lasting drops, if any. read returns the time since the last drop for each
// address, and isGuarded reports whether an address is still dropped.
func (d *DropTracker) Problems(now time.Time, read func() map[netip.Addr]time.Duration, isGuarded func(netip.Addr) bool) []agentapi.Problem {
	const maxListed = 3
	entry := problems.Of(agentapi.CodePodRangeDropsHost)
	d.mu.Lock()
	defer d.mu.Unlock()
	if now.Sub(d.lastRead) >= minReadInterval {
		d.update(now, read(), entry.Retention)
	}
	var hosts []string
	for ip, span := range d.spans {
		if span.last.Sub(span.first) >= entry.Grace && isGuarded(ip) {
			hosts = append(hosts, ip.String())
		}
	}
	if len(hosts) == 0 {
		return nil
	}
	slices.Sort(hosts)
	return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{
		Code: entry.Code, Detail: "packets keep being dropped for " + phrase.List(hosts, maxListed) + ", in the pod range but in no Node's pod CIDR",
	})}
}

// update extends the spans, and forgets those whose last drop is older than retention.
func (d *DropTracker) update(now time.Time, ages map[netip.Addr]time.Duration, retention time.Duration) {
	spans := map[netip.Addr]dropSpan{}
	for ip, age := range ages {
		if age >= retention {
			continue
		}
		span, isKnown := d.spans[ip]
		span.last = now.Add(-age)
		if !isKnown {
			span.first = span.last
		}
		spans[ip] = span
	}
	d.spans, d.lastRead = spans, now
}
