package uibackend

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/ui"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/flow"
)

const (
	// probeInterval is the pause between two requests that check the API server. An answer that takes longer than
	// maxProbeTime counts as an outage.
	probeInterval, maxProbeTime = 3 * time.Second, 5 * time.Second
	// nodePollInterval is how often the monitor looks for added and removed nodes.
	nodePollInterval = time.Minute
	// openPollInterval is how often a node lists its open connections. With its jitter, it is below the page's shortest
	// time range.
	openPollInterval, openPollJitter = 3*time.Minute + 30*time.Second, 0.25
)

// flowSource reaches the API server and the agents.
type flowSource interface {
	probe(context.Context) error
	agents(context.Context) ([]cluster.Agent, error)
	StreamRecords(context.Context, cluster.Agent, flow.Query, func(flow.Record) error) error
}

// monitor keeps a flow stream open to each node, and knows which sources do not answer. It blames a node for a failed
// stream only if the API server answers afterward, because all streams pass through the API server.
type monitor struct {
	mu      sync.Mutex
	outage  *ui.Outage
	streams map[string]*nodeStream // by node; nil until the nodes have been listed
}

// nodeStream is the state of one node's flow stream. It outlives the connections.
type nodeStream struct {
	stop     context.CancelFunc // nil if no connection is open or awaits its verdict
	failure  error              // why the connection has ended
	failedAt time.Time
	outage   *ui.Outage
	isLoaded bool // the connection has delivered the agent's stored records
	coverage flow.Coverage
	newest   atomic.Pointer[time.Time] // time of the newest record, on the node's clock
}

// run follows the nodes until ctx is done.
func (m *monitor) run(ctx context.Context, source flowSource, onRecord func(flow.Record)) {
	var streams sync.WaitGroup
	defer streams.Wait()
	var listedAt time.Time
	for pause := time.Duration(0); task.Sleep(ctx, pause); {
		pause = probeInterval
		start := time.Now()
		wasDown, hasClosedStream := m.state()
		slow := time.AfterFunc(maxProbeTime, func() { m.reportOutage(start, nil) })
		err := source.probe(ctx)
		wasPrompt := slow.Stop()
		var agents []cluster.Agent
		mustList := err == nil && (hasClosedStream || time.Since(listedAt) > nodePollInterval)
		if mustList {
			agents, err = source.agents(ctx)
		}
		if err != nil {
			m.reportOutage(start, err)
			continue
		}
		m.mu.Lock()
		if wasPrompt {
			m.outage = nil
		}
		if mustList {
			listedAt, pause = start, pause+cluster.QueryPause(len(agents))
			m.closeStreams(agents, func(s *nodeStream) bool { return !wasDown && wasPrompt && s.failedAt.Before(start) })
			for _, a := range agents {
				if s := m.streams[a.Node]; s.stop == nil {
					streamCtx, stop := context.WithCancel(ctx)
					s.stop = stop
					streams.Go(func() { m.follow(streamCtx, source, a, s, onRecord) })
				}
			}
		}
		m.mu.Unlock()
	}
}

func (m *monitor) state() (isDown, hasClosedStream bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.streams {
		hasClosedStream = hasClosedStream || s.failure != nil
	}
	return m.outage != nil, hasClosedStream
}

// reportOutage begins an outage of the API server, or updates its cause. err is nil for a request that still waits.
func (m *monitor) reportOutage(since time.Time, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	outage := *cmp.Or(m.outage, &ui.Outage{Since: since, Cause: "no response within " + maxProbeTime.String()})
	if err != nil {
		outage.Cause = rootCause(err)
	}
	m.outage = &outage
}

// rootCause returns the innermost error's text, which has no URL or source port and therefore stays the same.
func rootCause(err error) string {
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	if timeout, ok := err.(interface{ Timeout() bool }); ok && timeout.Timeout() {
		return "requests time out"
	}
	return cluster.WithoutURLs(err).Error()
}

// closeStreams ends the streams that have failed and those of removed nodes. It gives each of agents a nodeStream.
func (m *monitor) closeStreams(agents []cluster.Agent, isNodesFault func(*nodeStream) bool) {
	previous := m.streams
	m.streams = map[string]*nodeStream{}
	for _, a := range agents {
		s := cmp.Or(previous[a.Node], &nodeStream{})
		s.newest.CompareAndSwap(nil, &time.Time{})
		m.streams[a.Node] = s
		delete(previous, a.Node)
		if s.failure == nil {
			continue
		}
		if isNodesFault(s) {
			since := cmp.Or(s.outage, &ui.Outage{Since: s.failedAt}).Since
			s.outage = &ui.Outage{Node: a.Node, Since: since, Cause: s.failure.Error()}
		}
		s.stop()
		s.stop, s.failure = nil, nil
	}
	for _, s := range previous {
		s.stop()
	}
}

// follow reads the records that s lacks, and then the new ones, until the connection ends.
func (m *monitor) follow(ctx context.Context, source flowSource, a cluster.Agent, s *nodeStream, onRecord func(flow.Record)) {
	var coverage flow.Coverage
	var poller sync.WaitGroup
	defer poller.Wait()
	ctx, stopPolling := context.WithCancel(ctx)
	defer stopPolling()
	resumeAt, received := *s.newest.Load(), 0
	// With Follow, a zero Since would ask for no stored records.
	err := source.StreamRecords(ctx, a, flow.Query{Follow: true, Coverage: true, Since: resumeAt.Add(1)}, func(r flow.Record) error {
		switch {
		case r.Coverage != nil && r.Time.Before(resumeAt): // Since would hide the new records too
			s.newest.Store(&time.Time{})
			return errors.New("its clock was set back")
		case r.Coverage != nil:
			coverage = *r.Coverage
		default:
			received++
			r.Open = r.Open && received > coverage.Records // a stored record is a connection of its own
			if !r.Open && r.Time.After(*s.newest.Load()) {
				s.newest.Store(new(r.Time))
			}
			onRecord(r)
		}
		if received == coverage.Records {
			m.markLoaded(s, coverage, resumeAt)
			poller.Go(func() { m.pollOpen(ctx, source, a, s, onRecord) })
		}
		return nil
	})
	m.mu.Lock()
	defer m.mu.Unlock()
	s.failure, s.failedAt = cmp.Or(err, errors.New("its agent closed the flow stream")), time.Now()
	s.isLoaded = false
}

// pollOpen reports a node's open connections and updates its problem, until ctx is done. It asks sooner while there is
// a problem, because that of a starting agent lasts only seconds.
func (m *monitor) pollOpen(ctx context.Context, source flowSource, a cluster.Agent, s *nodeStream, onRecord func(flow.Record)) {
	for pause := time.Duration(0); task.Sleep(ctx, wait.Jitter(pause, openPollJitter)); {
		pause = min(2*pause+probeInterval, openPollInterval)
		// The flow stream reports an agent that does not respond.
		_ = source.StreamRecords(ctx, a, flow.Query{Coverage: true, Since: s.newest.Load().Add(1)}, func(r flow.Record) error {
			if r.Open {
				onRecord(r)
			} else if r.Coverage != nil {
				m.mu.Lock()
				defer m.mu.Unlock()
				if s.coverage.Problem = r.Coverage.Problem; s.coverage.Problem == "" {
					pause = openPollInterval
				}
			}
			return nil
		})
	}
}

// markLoaded notes that a connection has delivered the stored records after resumeAt. The earlier records still count
// as complete if the agent's records reach back to them.
func (m *monitor) markLoaded(s *nodeStream, c flow.Coverage, resumeAt time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !s.coverage.Since.IsZero() && !c.Since.After(resumeAt) {
		c.Since = s.coverage.Since
	}
	if !s.coverage.DenialsSince.IsZero() && !c.DenialsSince.After(resumeAt) {
		c.DenialsSince = s.coverage.DenialsSince
	}
	s.coverage = c
	s.isLoaded, s.outage = true, nil
}

// Sources returns the current state of the API server and the nodes.
func (m *monitor) Sources() ui.Sources {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := ui.Sources{APIServerOutage: m.outage}
	nodesByProblem := map[string][]string{}
	for _, node := range slices.Sorted(maps.Keys(m.streams)) {
		s := m.streams[node]
		if s.outage != nil {
			out.SilentNodes = append(out.SilentNodes, *s.outage)
		} else if !s.isLoaded {
			out.PendingNodes = append(out.PendingNodes, node)
		}
		if problem := s.coverage.Problem; problem != "" {
			nodesByProblem[problem] = append(nodesByProblem[problem], node)
		}
		out.DenialsSince = slices.MaxFunc([]time.Time{out.DenialsSince, cmp.Or(s.coverage.DenialsSince, s.coverage.Since)}, time.Time.Compare)
		out.CompleteSince = slices.MaxFunc([]time.Time{out.CompleteSince, out.DenialsSince, s.coverage.Since}, time.Time.Compare)
	}
	for _, problem := range slices.Sorted(maps.Keys(nodesByProblem)) {
		out.Limitations = append(out.Limitations, output.Abbreviate(nodesByProblem[problem])+": "+problem)
	}
	out.IsLoading = m.streams == nil || len(out.PendingNodes) > 0
	return out
}
