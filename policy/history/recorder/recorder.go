// Package recorder maintains the TrafficHistory objects, whose format package history defines.
//
//	flow records ─►  pending  ─► generalizer ─► local entries ─► SyncDue ─► TrafficHistory
//	(observation.go, until conntrack shows a reply)   │          (sync.go)       ▲
//	                                                  ▼                          │
//	                                         report (report.go) ─► coordinator (coordinator.go)
//
// Every agent stores the entries and the gaps of its own node. It reads an object only if it has something that may be
// new, and writes only if that is so. It also reports its progress, through the tunnel, to the first live nodes by
// name. One of them is the coordinator. It knows from the pod watch which nodes ran each namespace's pods, records a
// gap for those that do not report, and advances CompleteUntil. No agent watches the objects, so the number of writes
// follows the numbers of namespaces and of new kinds of connections, not of nodes or pods.
//
// Invariants:
//   - An observation that is dropped, for any reason, becomes a gap.
//   - Memory is bounded, per namespace and per node.
//   - Failed requests are retried with a backoff, per namespace and per node.
//
// Out of scope: attributing connections (policy/flow/observe), and the API requests (policy/history/kube).
package recorder

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/observe"
	"github.com/kithnet/kith/policy/history"
)

// Errors that a Store wraps, in addition to history.ErrNewerFormat.
var (
	ErrConflict = errors.New("another agent changed the object")
	// ErrNamespaceRefuses means that the failure concerns only this namespace, such as a quota or its deletion.
	ErrNamespaceRefuses = errors.New("the namespace does not accept the object")
)

// TrafficHistory is the object as read from the API. Its History is zero if the object is missing or malformed.
type TrafficHistory struct {
	history.History
	Metadata json.RawMessage // nil if the object is missing
	UID      string
}

// Store reads and writes the object of a namespace. Put creates the object if it has no Metadata, and returns its UID.
type Store interface {
	Get(ctx context.Context, namespace string) (TrafficHistory, error)
	Put(ctx context.Context, namespace string, o TrafficHistory) (uid string, err error)
}

// Options holds the dependencies of a Recorder.
type Options struct {
	Log   *slog.Logger
	Node  string
	Now   func() time.Time
	Store Store
	// Nodes returns the names of the nodes whose agents are running, including this one, and the number of all nodes.
	Nodes func() (live []string, count int)
	// Send sends a message to another agent, which passes it to Receive. Delivery is not guaranteed.
	Send func(node string, message []byte)
	// ScanOpen and DumpConntrack are observe.Observer.ScanOpen and observe.Options.DumpConntrack.
	ScanOpen      func(context.Context, func([]observe.Observation)) error
	DumpConntrack func(func(flow.ConntrackEntry)) error
	// SaveProgress stores the recorder's progress on the node. The next process passes it to Start.
	SaveProgress func([]byte) error
}

// Recorder records the traffic history of one node's pods. Its methods may be called concurrently.
type Recorder struct {
	Options

	mu         sync.Mutex
	started    time.Time     // zero before Start
	stopped    bool          // flush has been called
	downtime   time.Duration // between the previous process's last progress and started
	placements placements
	namespaces map[string]*namespaceState // those that have or recently had local pods
	entryCount int                        // local entries of all namespaces
	pending    pendingConnections
	openBefore map[connectionKey]openConnection // result of the previous scan; nil before the first

	pauseBackoff task.Backoff
	pausedUntil  time.Time // no requests until then, after a failure that concerns all namespaces
	counters     agentapi.History

	coordinator coordinator
}

// New returns a Recorder. It must receive the pod and namespace watches from their start.
func New(o Options) *Recorder {
	return &Recorder{
		Options: o, placements: newPlacements(), namespaces: map[string]*namespaceState{}, pending: newPendingConnections(),
		pauseBackoff: task.Backoff{Initial: time.Second, Max: time.Minute}, coordinator: newCoordinator(),
	}
}

// Status returns the counters for the agent's report.
func (r *Recorder) Status() agentapi.History {
	r.mu.Lock()
	defer r.mu.Unlock()
	status := r.counters
	status.Entries, status.Coordinator = r.entryCount, r.coordinator.active
	return status
}

// Problems returns a problem if the history of a namespace has repeatedly failed to be written.
func (r *Recorder) Problems() []agentapi.Problem {
	r.mu.Lock()
	defer r.mu.Unlock()
	failing := map[string]error{}
	for name, check := range r.coordinator.checks {
		if check.failures > 1 {
			failing[name] = check.err
		}
	}
	for name, n := range r.namespaces {
		if n.failures > 1 {
			failing[name] = n.err
		}
	}
	maps.DeleteFunc(failing, func(name string, _ error) bool { return !r.placements.active[name] })
	if len(failing) == 0 {
		return nil
	}
	first := slices.Min(slices.Collect(maps.Keys(failing)))
	detail := fmt.Sprintf("cannot write the traffic history of namespace %s: %v", first, failing[first])
	if len(failing) > 1 {
		detail += fmt.Sprintf(" (and of %d more)", len(failing)-1)
	}
	return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeHistoryWriteFailed, Detail: detail})}
}
