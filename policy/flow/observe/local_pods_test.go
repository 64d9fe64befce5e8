package observe

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
)

func TestNodesClientsAreRecordedButProbesAreNot(t *testing.T) {
	for name, c := range map[string]struct {
		server     string
		viaService bool
		count      int
		interval   time.Duration
		want       bool
	}{
		"probes":                         {"10.244.2.7:8080", false, 100, 10 * time.Second, false},
		"a client as rare as the probes": {"10.244.2.7:8080", false, 30, 5 * time.Second, true},
		"probes of a starting pod":       {"10.244.2.8:8080", false, 100, time.Second, false},
		"a pod whose spec is gone":       {"10.244.2.9:5432", false, 1, 0, false},
		"another port":                   {"10.244.2.7:5432", false, 1, 0, true},
		"the probed port's Service":      {"10.244.2.7:8080", true, 1, 0, true},
		"more than probes explain":       {"10.244.2.7:8080", false, 30, time.Second, true},
	} {
		o, sink := newNodeObserver()
		for i := range c.count {
			e := newConnection("172.18.0.2:40000", c.server, time.Now().Add(time.Duration(i)*c.interval))
			if c.viaService {
				e.Service = netip.MustParseAddrPort("10.96.0.7:80")
			}
			o.enqueueConntrackEvents([]flow.ConntrackEvent{e}, 0)
		}
		o.processBatch(t.Context(), func() {})
		if got := len(sink.observed) > 0; got != c.want {
			t.Errorf("%s: recorded: %t, want %t", name, got, c.want)
		}
	}
}

func TestOnlyNodePortOfTheOwnNodeIsMarked(t *testing.T) {
	for service, want := range map[string]bool{"172.18.0.2:30909": true, "172.18.0.2:443": false, "10.96.0.7:30909": false} {
		o, sink := newNodeObserver()
		e := newConnection("10.244.2.7:40000", "10.244.1.5:8080", time.Now())
		e.Service = netip.MustParseAddrPort(service)
		o.enqueueConntrackEvents([]flow.ConntrackEvent{e}, 0)
		o.processBatch(t.Context(), func() {})
		if got := sink.observed[0].ViaNodePort; got != want {
			t.Errorf("%s: got %t, want %t", service, got, want)
		}
	}
}

func TestRedirectsOfAProbeAreNotAClient(t *testing.T) {
	o, sink := newNodeObserver()
	start := time.Now()
	for i := range 300 {
		at := start.Add(time.Duration(i/3)*10*time.Second + time.Duration(i%3)*80*time.Millisecond)
		o.enqueueConntrackEvents([]flow.ConntrackEvent{newConnection("172.18.0.2:40000", "10.244.2.7:8080", at)}, 0)
	}
	if o.processBatch(t.Context(), func() {}); len(sink.observed) > 0 {
		t.Errorf("got %+v, want nothing", sink.observed)
	}
}

// A probe after an idle period is read at once, and its redirect only with the next delayed read.
func TestDelayedRedirectOfAProbeIsNotAClient(t *testing.T) {
	o, _ := newNodeObserver()
	o.Sink = nil
	for i := range 100 {
		probe := newConnection("172.18.0.2:40000", "10.244.2.7:8080", time.Now().Add(time.Duration(i)*10*time.Second))
		redirect := probe
		if !o.NeedsPromptEvents() {
			redirect.At, redirect.Delayed = probe.At.Add(flow.MaxReadDelay), true
		}
		o.enqueueConntrackEvents([]flow.ConntrackEvent{probe, redirect}, 0)
	}
	if got := len(o.allowed.pending); got > 0 {
		t.Errorf("got %d records, want none", got)
	}
}

func TestExternalClientOfAServiceIsReportedByTheNodeThatItConnectsTo(t *testing.T) {
	for server, isLocal := range map[string]bool{"10.244.2.7:5432": true, "10.244.1.5:8080": false} {
		o, sink := newNodeObserver()
		e := newConnection("198.51.100.1:40000", server, time.Now())
		e.Service, e.Masqueraded = netip.MustParseAddrPort("172.18.0.2:30080"), true
		o.enqueueConntrackEvents([]flow.ConntrackEvent{e}, 0)
		o.processBatch(t.Context(), func() {})
		if len(sink.observed) != 1 || sink.observed[0].ViaNode != e.Service.Addr() || sink.observed[0].Source.Address != e.Source.Addr() {
			t.Errorf("%s: got %+v, want the client and this node", server, sink.observed)
		}
		if got := readRecordsAsText(t, o, flow.Query{}); (got != "") != isLocal {
			t.Errorf("%s: got the records %q, want one only for a local pod", server, got)
		}
	}
}

func TestClientInStepWithTheProbesIsRecorded(t *testing.T) {
	o, sink := newNodeObserver()
	start := time.Now()
	for i := range 40 {
		at := start.Add(time.Duration(i/2)*10*time.Second + time.Duration(i%2)*500*time.Millisecond)
		o.enqueueConntrackEvents([]flow.ConntrackEvent{newConnection("172.18.0.2:40000", "10.244.2.7:8080", at)}, 0)
	}
	if o.processBatch(t.Context(), func() {}); len(sink.observed) == 0 {
		t.Error("the client was taken for the kubelet")
	}
}

func TestDelayedEventsHideNoClientAndRecordNoRedirect(t *testing.T) {
	const period = 10 * time.Second
	for name, c := range map[string]struct {
		afterProbe                 []time.Duration
		wantRecorded, wantFollower bool
	}{
		"only probes":      {},
		"two redirects":    {afterProbe: []time.Duration{time.Millisecond, 2 * time.Millisecond}, wantFollower: true},
		"a client in step": {afterProbe: []time.Duration{500 * time.Millisecond}, wantRecorded: true, wantFollower: true},
	} {
		o, _ := newNodeObserver()
		o.Sink = nil
		start := time.Now()
		for i := range 20 {
			isDelayed := !o.NeedsPromptEvents()
			for _, offset := range append([]time.Duration{0}, c.afterProbe...) {
				if isDelayed {
					offset = flow.MaxReadDelay
				}
				e := newConnection("172.18.0.2:40000", "10.244.2.7:8080", start.Add(time.Duration(i)*period+offset))
				e.Delayed = isDelayed
				o.enqueueConntrackEvents([]flow.ConntrackEvent{e}, 0)
			}
		}
		if got := len(o.allowed.pending) > 0; got != c.wantRecorded {
			t.Errorf("%s: got a record %v, want %v", name, got, c.wantRecorded)
		}
		if got := o.NeedsPromptEvents(); got != c.wantFollower {
			t.Errorf("%s: got undelayed reads %v, want %v", name, got, c.wantFollower)
		}
	}
}

func TestIPOnLoopbackIsNotAnExternalClient(t *testing.T) {
	o, sink := newNodeObserver()
	err := o.WithCompiler(t.Context(), func(c *compile.Compiler) {
		network := compile.Network{Node: "two", Nodes: slices.Clone(c.ClusterSubset().Nodes)}
		network.Nodes[1].SecondaryIPs = kithtest.Addrs("198.51.100.9")
		c.SetNetwork(network)
		o.SetNetwork(network)
	})
	if err != nil {
		t.Fatal(err)
	}
	const probed, unprobed = "10.244.2.7:8080", "10.244.2.7:5432"
	o.enqueueConntrackEvents([]flow.ConntrackEvent{
		newConnection("198.51.100.9:40000", probed, time.Now()),
		newConnection("169.254.20.10:40000", probed, time.Now()),
		newConnection("198.51.100.9:40000", unprobed, time.Now()),
	}, 0)
	o.processBatch(t.Context(), func() {})
	if len(sink.observed) != 1 {
		t.Fatalf("got %d records, want only that of the unprobed port", len(sink.observed))
	}
	if owner := sink.observed[0].Source.Owner; owner == nil || owner.Node != "two" {
		t.Errorf("got the client %+v, want the node two", owner)
	}
}
