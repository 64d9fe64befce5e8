package observe

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/flow"
)

func TestSideEffectsOfRestartsAreStray(t *testing.T) {
	midStream := func(e flow.KernelEvent) flow.KernelEvent { e.MidStream = true; return e }
	lateDNS := deniedPacket(flow.Ingress, "10.244.1.5:53", "10.244.2.7:48587")
	lateDNS.Protocol = 17
	toCache := deniedPacket(flow.Egress, "10.244.2.7:40000", "192.0.2.96:53")
	toCache.IsUntrackedToNode = true
	for name, c := range map[string]struct {
		packet flow.KernelEvent
		want   flow.Stray
	}{
		"a denial":                       {deniedPacket(flow.Ingress, "10.244.1.5:40000", "10.244.2.7:5432"), ""},
		"a connection that a policy cut": {midStream(deniedPacket(flow.Ingress, "10.244.1.5:40000", "10.244.2.7:5432")), ""},
		"a masqueraded client":           {deniedPacket(flow.Ingress, "172.18.0.1:2000", "10.244.2.7:50051"), ""},
		"a node that still runs flannel": {deniedPacket(flow.Ingress, "10.244.1.0:40000", "10.244.2.7:5432"), ""},
		"a deleted client":               {deniedPacket(flow.Ingress, "10.244.1.99:40000", "10.244.2.7:5432"), flow.StrayNoPod},
		"a Service without endpoints":    {deniedPacket(flow.Egress, "10.244.2.7:40000", "192.0.2.96:80"), flow.StrayNoEndpoint},
		"a cache with a Service's IP":    {toCache, ""},
		"a rule that was late":           {deniedPacket(flow.Egress, "10.244.2.7:40000", "10.244.1.5:80"), flow.StrayOutdated},
		"a late TCP reply":               {midStream(deniedPacket(flow.Ingress, "10.244.1.5:80", "10.244.2.7:40000")), flow.StrayLateReply},
		"a late DNS reply":               {lateDNS, flow.StrayLateReply},
	} {
		o, sink := newNodeObserver()
		o.ServiceName = func(_ string, a netip.AddrPort) string {
			return map[string]string{"192.0.2.96": "shop/web"}[a.Addr().String()]
		}
		o.enqueueDenied([]flow.KernelEvent{c.packet}, 0)
		o.processBatch(t.Context(), func() {})
		var totals flow.Totals
		totals.Add(sink.observed[0].Record)
		if got := sink.observed[0].Stray; got != c.want || (len(totals.Top(0)) == 0) != (c.want != "") {
			t.Errorf("%s: got %q and the totals %v, want %q", name, got, totals.Top(0), c.want)
		}
	}
}

func TestRecordWaitsForUndelayedDNSAnswer(t *testing.T) {
	o, sink := newNodeObserver()
	name := ""
	o.AwaitNames = func(context.Context) { name = "db.shop.svc.cluster.local" }
	o.allowedBuilder.resolvedDomainOf = func(_, _ netip.Addr, _ time.Time) flow.Endpoint {
		return flow.Endpoint{Domain: name, Aliases: "db.example.com"}
	}
	o.enqueueConntrackEvents([]flow.ConntrackEvent{newConnection("10.244.2.7:40000", "203.0.113.7:5432", time.Now())}, 0)
	o.processBatch(t.Context(), func() {})
	if got := sink.observed[0].Destination.Domains(); !slices.Equal(got, []string{"db.shop.svc.cluster.local", "db.example.com"}) {
		t.Errorf("got the names %q", got)
	}
}

func TestDenialByAnotherNodeReachesTheSink(t *testing.T) {
	o, sink := newNodeObserver()
	o.ReceiveNotice("one", kithtest.Prefixes("10.244.1.0/24"), []byte(`{"protocol":6,"source":"10.244.2.7:40000","destination":"10.244.1.5:80"}`))
	o.processBatch(t.Context(), func() {})
	if len(sink.remote) != 1 || sink.remote[0].Source.Pod != "db-0" {
		t.Errorf("got %+v, want a denial of db-0", sink.remote)
	}
}

// TestEndOfFinishedPodsConnectionIsNotADenial checks the records, and the Sink that feeds the traffic history.
// 10.244.1.99 and 10.244.2.99 are the IPs of finished pods.
func TestEndOfFinishedPodsConnectionIsNotADenial(t *testing.T) {
	for name, c := range map[string]struct {
		end                   flow.Direction
		client, server        string
		isClosing, isRecorded bool
	}{
		"a FIN to a finished client":        {flow.Ingress, "10.244.1.99:40000", "10.244.2.7:5432", true, false},
		"a FIN to a finished local client":  {flow.Egress, "10.244.2.99:40000", "10.244.1.5:80", true, false},
		"a FIN to a finished server":        {flow.Egress, "10.244.2.7:40000", "10.244.1.99:80", true, false},
		"data of a client without identity": {flow.Ingress, "10.244.1.99:40000", "10.244.2.7:5432", false, true},
		"a FIN between running pods":        {flow.Ingress, "10.244.1.5:40000", "10.244.2.7:5432", true, true},
		"a FIN to an external server":       {flow.Egress, "10.244.2.7:40000", "192.0.2.9:443", true, true},
	} {
		o, sink := newNodeObserver()
		packet := deniedPacket(c.end, c.client, c.server)
		packet.MidStream, packet.Closing = true, c.isClosing
		o.enqueueDenied([]flow.KernelEvent{packet, deniedPacket(flow.Ingress, "10.244.1.5:40001", "10.244.2.7:22")}, 0)
		o.processBatch(t.Context(), func() {})
		want := 1
		if c.isRecorded {
			want++
		}
		got := readRecordsAsText(t, o, flow.Query{})
		if strings.Count(got, "denied") != want || len(sink.observed) != want || !strings.Contains(got, "shop/web-6f9c7-abcde → data/db-0:22") {
			t.Errorf("%s: got %d observations and these records, want %d of each:\n%s", name, len(sink.observed), want, got)
		}
	}
}
