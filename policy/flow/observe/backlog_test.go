package observe

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/flow"
)

// TestFloodDoesNotHideAnotherClientsDenial fills a batch with a port scan before another pod is denied. That denial
// must be recorded, and must be the first notice, because the client's node accepts only a few from this node.
func TestFloodDoesNotHideAnotherClientsDenial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newShopCompiler()
		quiet := identity.Pod{Namespace: "shop", Name: "quiet", Addresses: kithtest.Addrs("10.244.1.6")}
		cluster := c.ClusterSubset(kithtest.Addrs("10.244.1.5", "10.244.2.7")...)
		o, k := startObserver(t, compiletest.CompilerOf(compiletest.Input{
			Namespaces: cluster.Namespaces, Pods: append(cluster.Pods, quiet), Policies: cluster.Policies, Network: compile.Network{Node: "two", Nodes: cluster.Nodes},
		}))
		var notified []netip.Addr
		o.SendNotice = func(pod netip.Addr, _ []byte) { notified = append(notified, pod) }
		var packets []flow.KernelEvent
		for port := range 2 * maxDeniedPerBatch {
			packets = append(packets, deniedPacket(flow.Ingress, "10.244.1.5:4000", fmt.Sprint("10.244.2.7:", port+1)))
		}
		k.sendDenied(append(packets, deniedPacket(flow.Ingress, "10.244.1.6:4000", "10.244.2.7:5432"))...)
		time.Sleep(time.Second)
		synctest.Wait()
		got := readRecordsAsText(t, o, flow.Query{Filter: flow.Filter{Pod: "quiet"}})
		if !strings.Contains(got, "shop/quiet → data/db-0:5432") || !strings.Contains(got, fmt.Sprint(maxDeniedPerBatch+1, " records")) {
			t.Errorf("want the denial of shop/quiet, and %d lost records; got\n%s", maxDeniedPerBatch+1, got)
		}
		if len(notified) == 0 || notified[0] != quiet.Addresses[0] {
			t.Errorf("got notices for %v, want %s first", notified, quiet.Addresses[0])
		}
	})
}

// recordingSink is a Sink that keeps what it receives.
type recordingSink struct {
	observed, remote []Observation
	lostIn           map[string]bool
}

func (s *recordingSink) Observed(all []Observation)                { s.observed = append(s.observed, all...) }
func (s *recordingSink) DeniedRemotely(all []Observation)          { s.remote = append(s.remote, all...) }
func (s *recordingSink) Ended(flow.Direction, flow.ConntrackEvent) {}
func (s *recordingSink) Lost(flow.Verdict)                         { s.lostIn["all"] = true }
func (s *recordingSink) LostIn(namespace string, _ flow.Verdict)   { s.lostIn[namespace] = true }

// newNodeObserver returns an Observer of the node two that the test drives with processBatch. The kubelet probes
// data/db-0 on port 8080 every ten seconds.
func newNodeObserver() (*Observer, *recordingSink) {
	c, sink := newShopCompiler(), &recordingSink{lostIn: map[string]bool{}}
	o := New(Options{
		Node: "two", Memory: 16 << 20, CheckLogging: func() error { return nil }, Sink: sink,
		WithCompiler: func(_ context.Context, query func(*compile.Compiler)) error { query(c); return nil },
		LocalPods: func() map[netip.Addr]LocalPod {
			return map[netip.Addr]LocalPod{
				netip.MustParseAddr("10.244.2.7"): {Namespace: "data", Ready: true, ProbeRates: map[uint16]float64{8080: 0.1}},
				netip.MustParseAddr("10.244.2.8"): {Namespace: "neighbor", ProbeRates: map[uint16]float64{8080: 0.1}},
			}
		},
	})
	o.SetNetwork(compile.Network{Nodes: c.ClusterSubset().Nodes})
	return o, sink
}

// processBatch converts all queued events to records.
func (o *Observer) processBatch(ctx context.Context, pause func()) {
	o.processAllowed(ctx, pause)
	o.processDenials(ctx, pause)
}

func newConnection(source, destination string, at time.Time) flow.ConntrackEvent {
	return flow.ConntrackEvent{At: at, Connection: deniedPacket("", source, destination).Connection}
}

func TestFloodLosesOnlyItsOwnNamespacesRecords(t *testing.T) {
	o, sink := newNodeObserver()
	connect := func(pod string, n int) {
		all := make([]flow.ConntrackEvent, n)
		for i := range all {
			all[i] = newConnection(pod+":4000", fmt.Sprintf("198.18.%d.%d:443", i>>8, i&255), time.Now())
		}
		o.enqueueConntrackEvents(all, 0)
	}
	connect("10.244.2.8", 3*allowedBurst)
	connect("10.244.2.7", 5000)
	o.processBatch(t.Context(), func() {})
	if !maps.Equal(sink.lostIn, map[string]bool{"neighbor": true}) {
		t.Errorf("got losses in %v, want only in neighbor", sink.lostIn)
	}
	if got := readRecordsAsText(t, o, flow.Query{Last: 1}); !strings.Contains(got, "neighbor on two: ") {
		t.Errorf("got %q, want a loss record that names the namespace", got)
	}
}
