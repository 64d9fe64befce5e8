package apiwatch

import (
	"context"
	"time"

	"github.com/kithnet/kith/internal/task"
)

// MaxServerLag is how long an API server's lists can lack a write that another API server has acknowledged. That
// happens if each has its own kine, which polls the shared database once a second. Lists from etcd never lag.
//
// The lag was measured with two API servers of Kubernetes 1.34.3, each with kine v0.16.5, on one PostgreSQL 15 over
// loopback, on two busy cores. A script created a NetworkPolicy through server A, and then listed the policies'
// metadata without a resource version. The list lacked the policy:
//   - through A, at once: 0 of 30 times;
//   - through B, at once: 289 of 300 times, for 0.43 seconds at the median and at most 0.98;
//   - through B, after a watch on B had delivered a pod that was written after the policy: 0 of 300 times;
//   - through B, after a watch on A had delivered such a pod: 48 of 50 times.
const MaxServerLag = 1200 * time.Millisecond

// deliveryPoint is what the process knew at some time. It tells whether a later list has all the writes that came
// before.
type deliveryPoint struct {
	at      time.Time
	version string // the newest resource version that had been delivered, or ""
}

// isCoveredBy reports whether a list has every write up to the delivery point. A low version alone does not disqualify
// a list, because versions go back after an etcd restore, and are unrelated if resources are stored in different etcd
// clusters.
func (h deliveryPoint) isCoveredBy(started time.Time, version string) bool {
	return started.After(h.at) && !isNewerVersion(h.version, version) || !started.Before(h.at.Add(MaxServerLag))
}

// mustRepeat reports whether a list that was requested at the delivery point may lack earlier writes. If so, it first
// waits until every server has them. The second list counts at any version.
func (h deliveryPoint) mustRepeat(ctx context.Context, version string) bool {
	if !isNewerVersion(h.version, version) {
		return false
	}
	task.Sleep(ctx, time.Until(h.at.Add(MaxServerLag)))
	return true
}

// recordDelivery records the resource version of an event or a list. It must be called before the store receives the
// change, because the store's consumer may call CatchUp at once.
func (s *Source) recordDelivery(version string) {
	if !s.options.Auxiliary {
		s.delivered.Store(&version)
	}
}

// deliveryPoint returns the present delivery point of all Sources that the nftables rules are compiled from. m may be
// nil.
func (m *Monitor) deliveryPoint() deliveryPoint {
	h := deliveryPoint{at: time.Now()}
	if m == nil {
		return h
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.sources {
		if version := s.delivered.Load(); version != nil && (h.version == "" || isNewerVersion(*version, h.version)) {
			h.version = *version
		}
	}
	return h
}
