package recorder

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/peermessage"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/observe"
	"github.com/kithnet/kith/policy/history"
)

func answered() flow.FinalStats { return flow.FinalStats{Answered: true} }

func TestHistoryIsNeverCompleteBeforeAConnectionIsStored(t *testing.T) {
	c := newTestCluster(t)
	for port := range uint16(8) {
		opened := c.now
		c.connect("b", c.egress(fmt.Sprint("192.0.2.1:", port+1)), answered())
		for len(c.history().Entries) <= int(port) {
			if c.history().CompleteUntil.After(opened) || c.now.Sub(opened) > history.WriteDelay {
				t.Fatalf("the connection of %v is missing at %v: %+v", opened, c.now, c.history())
			}
			c.run(ReportInterval)
		}
	}
	if e := c.entry(1); !e.Answered || e.Repeated || e.LongLived {
		t.Errorf("got %+v, want one short answered connection", e)
	}
	c.connect("c", c.egress("192.0.2.1:1"), answered())
	c.run(2 * time.Minute)
	if !c.entry(1).Repeated {
		t.Error("a connection from another node is not a repeat")
	}
	c.checkCompleteAfter(c.entry(8).LastSeen)
	c.checkGaps()
}

func TestSteadyTrafficCausesOnlyChecksAndRefreshes(t *testing.T) {
	c := newTestCluster(t)
	c.nodes["a"].open = []observe.Observation{c.egress("192.0.2.1:5432")}
	c.run(30 * time.Minute)
	opened := c.entry(5432).FirstSeen
	for range 13 {
		for node := range c.nodes {
			c.connect(node, c.egress("192.0.2.1:443"), answered())
		}
		c.run(30 * time.Minute)
	}
	if e := c.entry(5432); !e.LongLived || e.Repeated || !e.LastSeen.After(opened) || c.now.Sub(e.LastSeen) > history.RefreshInterval+history.LongLivedAfter {
		t.Errorf("got %+v at %v, want a refreshed long-lived connection", e, c.now)
	}
	var writes uint64
	for _, r := range c.recorders()[1:] { // a is the coordinator
		writes += r.Status().Writes
	}
	if writes > 4 || c.writes > 130 {
		t.Errorf("got %d writes in 7 hours, and %d by the other nodes", c.writes, writes)
	}
	c.checkGaps()
}

func TestRestartKeepsConnectionsAndRecordsItsGap(t *testing.T) {
	for _, node := range []string{"a", "b"} { // the coordinator, and another node
		c := newTestCluster(t)
		c.nodes[node].Observed([]observe.Observation{c.egress("192.0.2.1:80")})
		stopped := c.now
		c.stop(node)
		c.entry(80)
		c.run(20 * time.Second)
		c.nodes[node].open = []observe.Observation{c.egress("192.0.2.1:5432")}
		c.start(node)
		started := c.now
		c.run(2 * time.Minute)
		if g := c.checkGaps(node + " AgentDown")[0]; g.From.After(stopped) || stopped.Sub(g.From) > 5*time.Second || !g.Until.Equal(started) {
			t.Errorf("got %+v, want a gap from %v until %v", g, stopped, started)
		}
		if !c.entry(5432).LongLived {
			t.Error("the open connection is not long-lived")
		}
		c.checkCompleteAfter(started)
	}
}

func TestCrashCoversUnstoredConnectionsWithAGap(t *testing.T) {
	c := newTestCluster(t)
	opened := c.now
	c.connect("b", c.egress("192.0.2.1:80"), answered())
	c.now = c.now.Add(5 * time.Second)
	c.nodes["b"].saveProgress(c.now)
	c.kill("b")
	c.start("b")
	c.run(time.Minute)
	if g := c.checkGaps("b AgentCrashed")[0]; g.From.After(opened) {
		t.Errorf("got %+v, want a gap that contains %v", g, opened)
	}
}

func TestStopThatCannotStoreConnectionsCountsAsCrash(t *testing.T) {
	c := newTestCluster(t)
	c.connect("b", c.egress("192.0.2.1:80"), answered())
	c.now, c.err = c.now.Add(5*time.Second), errors.New("connection refused")
	c.stop("b")
	c.err = nil
	c.start("b")
	c.run(time.Minute)
	c.checkGaps("b AgentCrashed")
}

func TestDeadNodeHasAnOngoingGapUntilItsPodsAreDeleted(t *testing.T) {
	for _, node := range []string{"a", "b"} {
		c := newTestCluster(t)
		c.run(30 * time.Minute)
		died := c.now
		c.kill(node)
		c.run(2 * time.Minute)
		if g := c.checkGaps(node + " NotReporting ongoing")[0]; g.From.After(died) {
			t.Errorf("got %+v, want a gap from %v", g, died)
		}
		c.deletePod("web-" + node)
		c.run(6 * time.Minute)
		c.checkGaps(node + " NotReporting")
		c.checkCompleteAfter(died)
	}
}

func TestShortPodOnNodeWithOlderAgentLeavesAGap(t *testing.T) {
	c := newTestCluster(t)
	c.nodes["0-older"] = &testNode{alive: true} // sorts first, and never reports
	c.run(30 * time.Minute)
	c.checkGaps()
	c.addPod("job", "0-older")
	ran := c.now
	c.run(ReportInterval)
	c.deletePod("job")
	c.run(6 * time.Minute)
	if g := c.checkGaps("0-older NotReporting")[0]; !g.From.Equal(ran) || g.Until.Sub(ran) > 2*ReportInterval {
		t.Errorf("got %+v, want the pod's lifetime", g)
	}
}

func TestTurningTheHistoryOffAndOnLeavesAGap(t *testing.T) {
	c := newTestCluster(t)
	for node := range c.nodes {
		c.stop(node)
	}
	c.run(time.Hour)
	c.checkGaps("Stopped ongoing")
	for node := range c.nodes {
		c.start(node)
	}
	c.run(2 * time.Minute)
	c.checkGaps("Stopped", "a AgentDown", "b AgentDown", "c AgentDown")
}

func TestIsolatedNodeDoesNotCoordinate(t *testing.T) {
	c := newTestCluster(t)
	c.kill("b")
	c.kill("c")
	c.run(15 * time.Minute)
	c.checkGaps("Stopped ongoing")
}

func TestAPIOutageIsReportedAndLosesNothing(t *testing.T) {
	c := newTestCluster(t)
	c.err, c.requests = errors.New("connection refused"), 0
	c.connect("b", c.egress("192.0.2.1:80"), answered())
	c.run(20 * time.Minute)
	if got := c.nodes["b"].Problems(); len(got) != 1 || !strings.Contains(got[0].Detail, "shop: connection refused") || c.requests > 70 {
		t.Errorf("got the problems %+v after %d requests", got, c.requests)
	}
	c.err = nil
	recovered := c.now
	c.run(6 * time.Minute)
	c.entry(80)
	c.checkGaps()
	c.checkCompleteAfter(recovered)
	if got := slices.Concat(c.nodes["a"].Problems(), c.nodes["b"].Problems(), c.nodes["c"].Problems()); len(got) > 0 {
		t.Errorf("got %+v after the outage", got)
	}
}

func TestNewerFormatAndTerminatingNamespaceAreLeftAlone(t *testing.T) {
	c := newTestCluster(t)
	c.stored, c.requests, c.writes = bytes.Replace(c.stored, []byte(`"formatVersion":1`), []byte(`"formatVersion":3`), 1), 0, 0
	c.connect("b", c.egress("192.0.2.1:80"), answered())
	c.run(time.Hour)
	if c.writes > 0 || c.requests > 30 || len(c.nodes["b"].Problems()) != 1 {
		t.Errorf("got %d writes in %d requests, and the problems %+v", c.writes, c.requests, c.nodes["b"].Problems())
	}
	c.requests = 0
	for _, r := range c.recorders() {
		r.NamespacesChanged(identity.NamespaceChange{Put: []identity.Namespace{{Name: "shop", Terminating: true}}})
	}
	c.connect("b", c.egress("192.0.2.1:81"), answered())
	if c.run(time.Hour); c.requests > 0 || len(c.nodes["b"].Problems()) > 0 || c.nodes["b"].Status().Entries > 0 {
		t.Errorf("got %d requests and the status %+v for a terminating namespace", c.requests, c.nodes["b"].Status())
	}
}

func TestDeletedObjectIsRefilledBeforeItCountsAsComplete(t *testing.T) {
	c := newTestCluster(t)
	c.connect("b", c.egress("192.0.2.1:80"), answered())
	c.run(time.Hour)
	c.stored = nil
	deleted := c.now
	for c.stored == nil || c.history().CompleteUntil.IsZero() {
		if c.run(ReportInterval); c.now.Sub(deleted) > 10*time.Minute {
			t.Fatal("the object was not replaced")
		}
	}
	if c.entry(80); c.history().Since.Before(deleted.Add(-maxBackdating)) {
		t.Errorf("the new history claims to start at %v", c.history().Since)
	}
}

func TestContinuousLossesCauseFewWrites(t *testing.T) {
	c := newTestCluster(t)
	started := c.now
	for range 360 {
		c.nodes["b"].Lost(flow.Allowed)
		c.run(ReportInterval)
	}
	if g := c.checkGaps("b EventsLost ongoing")[0]; g.From.After(started) || c.nodes["b"].Status().Writes > 12 {
		t.Errorf("got %+v after %d writes", g, c.nodes["b"].Status().Writes)
	}
}

func TestPortScanIsMergedAndHidesNoRealConnection(t *testing.T) {
	c := newTestCluster(t)
	c.connect("b", c.egress("192.0.2.1:5432"), answered())
	for port := range 2000 {
		c.connect("b", c.egress(fmt.Sprint("192.0.2.1:", 10000+port)), flow.FinalStats{})
		c.connect("c", c.egress(fmt.Sprintf("198.51.%d.%d:22", port/256, port%256)), flow.FinalStats{})
		if port%200 == 0 {
			c.run(time.Minute)
		}
	}
	c.connect("b", c.egress("192.0.2.1:443"), answered())
	c.connect("c", c.egress("203.0.113.9:8443"), answered())
	c.run(time.Minute)
	entries := c.history().Entries
	if len(entries) > 50 || !slices.ContainsFunc(entries, func(e history.Entry) bool { return e.Scan }) {
		t.Errorf("got %d entries, want few, with a scan", len(entries))
	}
	if !c.entry(5432).Answered || !c.entry(443).Answered || c.entry(8443).Peer.Name != "203.0.113.9" {
		t.Errorf("real connections were merged: %+v", entries)
	}
	c.checkGaps()
}

func TestChurnOfPodsAndClientsStopsCausingWrites(t *testing.T) {
	c := newTestCluster(t)
	var writesAtHalf uint64
	for i := range 160 {
		job, rollout, client := c.egress("192.0.2.1:1"), c.egress("192.0.2.1:2"), c.egress("10.244.0.5:3")
		job.Source.Owner = &flow.Owner{Namespace: "shop", Pod: "job", Workload: fmt.Sprint("Job/build", i), Labels: map[string]string{"app": "ci", "run": fmt.Sprint(i)}}
		rollout.Source.Labels = map[string]string{"app": "web", "commit": fmt.Sprint(i)}
		client.Direction, client.Destination.Owner = flow.Ingress, client.Source.Owner
		client.Source = flow.Endpoint{Address: netip.AddrFrom4([4]byte{byte(11 + i), 2, 3, 4})}
		for _, o := range []observe.Observation{job, rollout, client} {
			c.connect("b", o, answered())
		}
		if c.run(20 * time.Second); i == 80 {
			writesAtHalf = c.nodes["b"].Status().Writes
		}
	}
	entries := c.history().Entries
	if got := c.nodes["b"].Status().Writes; got != writesAtHalf || len(entries) > 35 {
		t.Errorf("got %d entries, and %d writes after %d", len(entries), got, writesAtHalf)
	}
	for _, e := range entries {
		if e.Port != 3 && e.Subject.Labels["app"] == "" {
			t.Errorf("the stable label is missing from %+v", e.Subject)
		}
	}
	c.checkGaps()
}

func TestTooManyAnsweredPortsBecomeAGap(t *testing.T) {
	c := newTestCluster(t)
	for port := range maxAnsweredPorts + 1 {
		c.connect("b", c.egress(fmt.Sprint("192.0.2.1:", port+1)), answered())
	}
	c.run(time.Minute)
	c.checkGaps("b Overflow")
}

func TestProgressOfVersion1StartsTheGap(t *testing.T) {
	c := newTestCluster(t)
	var err error
	if c.nodes["b"].progress, err = os.ReadFile("testdata/progress-1.json"); err != nil {
		t.Fatal(err)
	}
	c.start("b")
	c.run(time.Minute)
	if g := c.checkGaps("b AgentCrashed")[0]; g.From.Second() != 42 {
		t.Errorf("got %+v, want the gap to start at the saved time", g)
	}
}

//kith:network
func FuzzReceivedMessagesAreHarmless(f *testing.F) {
	f.Add([]byte("\x00\x00\x01\x9c\xa8\x6c\x00\x00\x00\x02\x01abcdefgh\xff\xff"))
	f.Fuzz(func(t *testing.T, body []byte) {
		c := newTestCluster(t)
		c.kill("b")
		c.nodes["a"].Receive("b", peermessage.HistoryReport, body)
		c.run(5 * time.Minute)
		c.checkGaps("b NotReporting ongoing")
	})
}

func TestRolloutThatTurnsOnTheHistoryLeavesNoGap(t *testing.T) {
	for _, order := range []string{"abcd", "dcba"} { // d is no candidate for the coordinator
		for _, pause := range []time.Duration{ReportInterval, time.Minute, 10 * time.Minute} {
			t.Run(fmt.Sprint(order, " ", pause), func(t *testing.T) {
				c := &testCluster{t: t, now: time.Date(2026, 3, 1, 8, 0, 0, 0, time.UTC), nodes: map[string]*testNode{}, pods: map[string]identity.Pod{}}
				for node := range strings.SplitSeq(order, "") {
					c.nodes[node] = &testNode{alive: true}
					c.addPod("web-"+node, node)
				}
				for node := range strings.SplitSeq(order, "") {
					c.run(pause)
					c.start(node)
				}
				finished := c.now
				c.run(10 * time.Minute)
				c.checkGaps()
				if got := c.history().Coverage(c.now).Since; !got.Equal(finished) {
					t.Errorf("got a period from %v, want from the last agent's start at %v", got, finished)
				}
				c.stop("d")
				c.now = c.now.Add(3 * time.Minute)
				c.start("d")
				c.run(ReportInterval)
				if !slices.ContainsFunc(c.history().Coverage(c.now).Gaps, func(g history.Gap) bool { return g.Node == "d" && !g.IsBrief() }) {
					t.Errorf("a later outage is no gap: %+v", c.history().Gaps)
				}
			})
		}
	}
}
