package recorder

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/peermessage"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/observe"
	"github.com/kithnet/kith/policy/history"
)

// testCluster runs the Recorders of several nodes against one in-memory store, with a simulated clock. Its only
// namespace is shop.
type testCluster struct {
	t     *testing.T
	now   time.Time
	nodes map[string]*testNode
	pods  map[string]identity.Pod

	stored           []byte // nil if there is no object
	uid              int
	requests, writes int
	err              error // fails all requests
}

type testNode struct {
	*Recorder // nil if the agent does not record
	alive     bool
	progress  []byte
	open      []observe.Observation
}

// newTestCluster starts agents on the nodes a, b and c. Each node has one pod, such as web-a.
func newTestCluster(t *testing.T) *testCluster {
	c := &testCluster{t: t, now: time.Date(2026, 3, 1, 8, 0, 0, 0, time.UTC), nodes: map[string]*testNode{}, pods: map[string]identity.Pod{}}
	for _, node := range []string{"a", "b", "c"} {
		c.nodes[node] = &testNode{}
		c.addPod("web-"+node, node)
	}
	for node := range c.nodes {
		c.start(node)
	}
	c.run(time.Minute)
	return c
}

func (c *testCluster) Get(context.Context, string) (TrafficHistory, error) {
	if c.requests++; c.err != nil || c.stored == nil {
		return TrafficHistory{}, c.err
	}
	h, err := history.Decode(c.stored)
	return TrafficHistory{History: h, Metadata: []byte("{}"), UID: strconv.Itoa(c.uid)}, err
}

func (c *testCluster) Put(_ context.Context, _ string, o TrafficHistory) (uid string, err error) {
	if c.writes++; o.Metadata == nil {
		c.uid++
	}
	c.stored, err = history.Encode(o.History, []byte("{}"))
	return strconv.Itoa(c.uid), err
}

func (c *testCluster) start(name string) {
	n := c.nodes[name]
	n.alive = true
	n.Recorder = New(Options{
		Log: slog.New(slog.DiscardHandler), Node: name, Now: func() time.Time { return c.now }, Store: c,
		Nodes: func() ([]string, int) {
			return slices.DeleteFunc(slices.Collect(maps.Keys(c.nodes)), func(name string) bool { return !c.nodes[name].alive }), len(c.nodes)
		},
		Send: func(to string, message []byte) {
			if r := c.nodes[to].Recorder; r != nil {
				kind, body := peermessage.Decode(message)
				r.Receive(name, kind, body)
			}
		},
		ScanOpen: func(_ context.Context, take func([]observe.Observation)) error {
			for i := range n.open {
				n.open[i].Time, n.open[i].Answered = c.now, true
			}
			take(n.open)
			return nil
		},
		DumpConntrack: func(func(flow.ConntrackEntry)) error { return nil },
		SaveProgress:  func(text []byte) error { n.progress = text; return nil },
	})
	n.NamespacesChanged(identity.NamespaceChange{All: true, Put: []identity.Namespace{{Name: "shop"}}})
	n.PodsChanged(identity.PodChange{All: true, Put: slices.Collect(maps.Values(c.pods))})
	n.Start(n.progress)
	n.recordOpen(c.t.Context())
}

// stop stops an agent as SIGTERM does, and kill without warning.
func (c *testCluster) stop(name string) {
	c.nodes[name].flush(c.t.Context())
	c.nodes[name].saveProgress(c.now)
	c.kill(name)
}

func (c *testCluster) kill(name string) { c.nodes[name].Recorder, c.nodes[name].alive = nil, false }

func (c *testCluster) recorders() (all []*Recorder) {
	for _, name := range slices.Sorted(maps.Keys(c.nodes)) {
		if r := c.nodes[name].Recorder; r != nil {
			all = append(all, r)
		}
	}
	return all
}

func (c *testCluster) addPod(name, node string) {
	c.pods[name] = identity.Pod{Namespace: "shop", Name: name, Node: node, Created: c.now, Addresses: []netip.Addr{netip.MustParseAddr("10.244.0.5")}}
	for _, r := range c.recorders() {
		r.PodsChanged(identity.PodChange{Put: []identity.Pod{c.pods[name]}})
	}
}

func (c *testCluster) deletePod(name string) {
	for _, r := range c.recorders() {
		r.PodsChanged(identity.PodChange{Delete: []identity.PodKey{c.pods[name].Key()}})
	}
	delete(c.pods, name)
}

// run advances the clock, and does the periodic work of Run.
func (c *testCluster) run(d time.Duration) {
	for end := c.now.Add(d); c.now.Before(end); {
		c.now = c.now.Add(ReportInterval)
		for _, r := range c.recorders() {
			r.resolveReplies(replyTimeout)
			r.SyncDue(c.t.Context())
			r.SendReport()
			r.CheckNext(c.t.Context())
			if c.now.Unix()%60 == 0 {
				r.expire()
				r.saveProgress(c.now)
			}
			if c.now.Unix()%300 == 0 {
				r.recordOpen(c.t.Context())
			}
		}
	}
}

// egress returns an allowed connection from the Deployment web to an external server.
func (c *testCluster) egress(server string) observe.Observation {
	connection := flow.Connection{Protocol: 6, Source: netip.MustParseAddrPort("10.244.0.5:40000"), Destination: netip.MustParseAddrPort(server)}
	return observe.Observation{Connection: connection, Record: flow.Record{
		Time: c.now, Direction: flow.Egress, Verdict: flow.Allowed, Protocol: "TCP", Count: 1,
		Source:      flow.Endpoint{Address: connection.Source.Addr(), Port: 40000, Owner: &flow.Owner{Namespace: "shop", Pod: "web", Workload: "Deployment/web"}},
		Destination: flow.Endpoint{Address: connection.Destination.Addr(), Port: connection.Destination.Port()},
	}}
}

func (c *testCluster) connect(node string, o observe.Observation, ending flow.FinalStats) {
	c.nodes[node].Observed([]observe.Observation{o})
	c.nodes[node].Ended(o.Direction, flow.ConntrackEvent{Connection: o.Connection, FinalStats: &ending})
}

func (c *testCluster) history() history.History {
	c.t.Helper()
	h, err := history.Decode(c.stored)
	if err != nil {
		c.t.Fatal(err)
	}
	return h
}

// checkGaps compares the gaps with descriptions such as "b AgentDown" and "b NotReporting ongoing".
func (c *testCluster) checkGaps(want ...string) []history.Gap {
	c.t.Helper()
	gaps := c.history().Coverage(c.now).Gaps
	var got []string
	for _, g := range gaps {
		got = append(got, strings.TrimSpace(fmt.Sprint(g.Node, " ", g.Cause, map[bool]string{true: " ongoing"}[g.Ongoing])))
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		c.t.Fatalf("got the gaps %q, want %q: %+v", got, want, gaps)
	}
	return gaps
}

func (c *testCluster) checkCompleteAfter(t time.Time) {
	c.t.Helper()
	if coverage := c.history().Coverage(c.now); coverage.Stale || !coverage.Until.After(t) {
		c.t.Fatalf("got %+v, want a history that is complete after %v", coverage, t)
	}
}

// entry returns the only entry with the given port.
func (c *testCluster) entry(port uint16) history.Entry {
	c.t.Helper()
	found := slices.DeleteFunc(c.history().Entries, func(e history.Entry) bool { return e.Port != port })
	if len(found) != 1 {
		c.t.Fatalf("got the entries %+v for port %d, want one", found, port)
	}
	return found[0]
}
