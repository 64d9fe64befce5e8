package apiwatch

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/task"
)

// The names of the collections that the nftables rules are compiled from. kith status compares them with the API
// server.
const (
	Pods                   = "pods"
	Namespaces             = "namespaces"
	Nodes                  = "nodes"
	NetworkPolicies        = "networkpolicies"
	ClusterNetworkPolicies = "clusternetworkpolicies"
	EgressGateways         = "egressgateways"
	NodeFirewalls          = "nodefirewalls"
)

// UnfinishedPods is the field selector of the collection Pods. It excludes finished pods, which have no IP. When a pod
// finishes, the API server therefore reports it as deleted, and sends no more events for it.
const UnfinishedPods = "status.phase!=Succeeded,status.phase!=Failed"

// State describes how well a Source follows the API server.
type State struct {
	Name      string
	Auxiliary bool
	// Version is the resource version that the store has reached, and Digest identifies its objects. Both are empty
	// before the first list.
	Version, Digest string
	// Confirmed is the last time at which the store is known to have been current, or else the start of Run.
	Confirmed time.Time
	// Checked is the last time at which the server and the watch responded. It is later than Confirmed if the server
	// sends no bookmarks, and the collection is too large to be listed in every period.
	Checked time.Time
	// Err is the last failure. It is nil once the Source has recovered.
	Err error
	// ListsWithoutWatch counts the lists since a watch last worked.
	ListsWithoutWatch int
}

// confirm records that the store was current at some time. Answers may arrive in any order.
func (s *State) confirm(at time.Time) {
	s.Confirmed, s.Checked = later(s.Confirmed, at), later(s.Checked, at)
}

func later(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

// Monitor collects the Sources of a process.
type Monitor struct {
	Log *slog.Logger
	// NodeCount returns the size of the cluster. The Sources send fewer requests in a large one.
	NodeCount func() int

	mu      sync.Mutex
	sources []*Source
	// watchEnds is when the newest watch of each class ends, by State.Auxiliary.
	watchEnds map[bool]time.Time
}

type monitorKey struct{}

// WithContext returns a context under which every Source that runs reports to m. Passing the Monitor in the context
// ensures that no watch is left out. It also keeps this internal type out of the watches' exported constructors.
func (m *Monitor) WithContext(ctx context.Context) context.Context {
	return context.WithValue(ctx, monitorKey{}, m)
}

func monitorOf(ctx context.Context) *Monitor {
	if m, ok := ctx.Value(monitorKey{}).(*Monitor); ok {
		return m
	}
	return &Monitor{Log: slog.Default(), NodeCount: func() int { return 1 }}
}

func (m *Monitor) add(s *Source) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.sources = append(m.sources, s)
}

func (m *Monitor) pace() pace { return pace{nodes: m.NodeCount()} }

// watchEnd returns when a watch that starts now should end. Watches end together where possible, because one burst of
// requests costs the process much less CPU time than waking up for each.
func (m *Monitor) watchEnd(p pace, s State) time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.watchEnds == nil {
		m.watchEnds = map[bool]time.Time{}
	}
	left := time.Until(m.watchEnds[s.Auxiliary])
	if left < p.period(s)/3 || left > p.period(s) {
		m.watchEnds[s.Auxiliary] = time.Now().Add(p.watchDuration(s))
	}
	return m.watchEnds[s.Auxiliary]
}

// States returns the state of each Source, sorted by name.
func (m *Monitor) States() (all []State) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.sources {
		all = append(all, s.State())
	}
	slices.SortFunc(all, func(a, b State) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

// Check makes every Source that is not auxiliary confirm its store now, instead of at the end of its period. It does
// not wait: State.Confirmed normally advances within three seconds.
func (m *Monitor) Check() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.sources {
		if !s.options.Auxiliary {
			task.Wake(s.checkRequested)
		}
	}
}

// IsStale reports whether a collection has gone unchecked for longer than a working Source allows.
func (m *Monitor) IsStale(s State) bool {
	unchecked := time.Since(s.Checked) - staleMargin
	return unchecked > pace{}.period(s) && unchecked > m.pace().period(s) // the first test saves counting the nodes
}
