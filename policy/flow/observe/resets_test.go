package observe

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
)

func tcpConnection(client, server string) flow.Connection {
	return flow.Connection{Protocol: 6, Source: netip.MustParseAddrPort(client), Destination: netip.MustParseAddrPort(server)}
}

func TestResetIsRecordedWithItsEndsAndCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, _ := startObserver(t, newShopCompiler())
		o.ServiceName = func(_ string, a netip.AddrPort) string {
			return map[string]string{"10.96.0.5": "shop/web"}[a.Addr().String()]
		}
		for _, n := range []struct {
			end                   flow.Direction
			client, server, cause string
		}{
			{flow.Ingress, "10.244.1.5:4000", "10.244.2.7:5432", "denied"},
			{flow.Ingress, "10.244.1.5:4001", "10.244.2.7:5432", "denied"},
			{flow.Ingress, "10.244.1.5:4002", "10.244.2.7:5432", "denied"},
			{flow.Egress, "10.244.2.7:4000", "10.96.0.5:80", podDeleted},
			{flow.Egress, "10.244.2.7:4000", "203.0.113.7:443", podDeleted},
			{flow.Egress, "10.244.2.7:4001", "203.0.113.7:443", "egress-gateway"},
		} {
			o.AddReset(n.end, tcpConnection(n.client, n.server), n.cause)
			time.Sleep(batchInterval + time.Millisecond)
		}
		want := `shop/web-6f9c7-abcde → data/db-0:5432 TCP  reset sent to the server: denied
shop/web-6f9c7-abcde → data/db-0:5432 TCP  reset sent to the server: denied ×2
data/db-0 → 10.96.0.5:80 TCP  reset sent to the client: pod-deleted, via Service shop/web
data/db-0 → 203.0.113.7:443 TCP  reset sent to the client: pod-deleted
data/db-0 → 203.0.113.7:443 TCP  reset sent to the client: egress-gateway`
		if got := readRecordsAsText(t, o, flow.Query{Resets: true}); got != want {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
	})
}

func TestResetNamesTheDeletedPodButNotItsSuccessor(t *testing.T) {
	const jobIP = "10.244.1.9"
	for name, c := range map[string]struct {
		earlierClients []string
		currentOwner   string
		want           string
	}{
		"the IP is free":          {[]string{"job", "job"}, "", "shop/job"},
		"the IP was reassigned":   {[]string{"job"}, "next", "shop/job"},
		"no record is stored":     {nil, "next", jobIP},
		"the records are unclear": {[]string{"job", "next", "job"}, "", jobIP},
	} {
		o, _ := newNodeObserver()
		compiler := newShopCompiler()
		o.WithCompiler = func(_ context.Context, query func(*compile.Compiler)) error { query(compiler); return nil }
		for i, pod := range c.earlierClients {
			compiler.PutPod(identity.Pod{Namespace: "shop", Name: pod, Addresses: kithtest.Addrs(jobIP)})
			at := time.Now().Add(time.Duration(i) * time.Minute)
			o.enqueueConntrackEvents([]flow.ConntrackEvent{newConnection(jobIP+":4000", "10.244.2.7:5432", at)}, 0)
			o.processBatch(t.Context(), func() {})
			compiler.DeletePod(identity.PodKey{Namespace: "shop", Name: pod})
		}
		if c.currentOwner != "" {
			compiler.PutPod(identity.Pod{Namespace: "shop", Name: c.currentOwner, Addresses: kithtest.Addrs(jobIP)})
		}
		o.AddReset(flow.Ingress, tcpConnection(jobIP+":4001", "10.244.2.7:5432"), podDeleted)
		o.processBatch(t.Context(), func() {})
		want := c.want + " → data/db-0:5432 TCP  reset sent to the server: pod-deleted"
		if got := readRecordsAsText(t, o, flow.Query{Resets: true}); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestFloodOfResetsIsLimitedAndChangesNoOtherResult(t *testing.T) {
	o, sink := newNodeObserver()
	const batches = 20
	for batch := range batches {
		for i := range maxDeniedPerBatch + 7 {
			o.AddReset(flow.Ingress, tcpConnection(fmt.Sprintf("198.51.%d.%d:4000", batch, i), "10.244.2.7:5432"), "denied")
		}
		if batch == 0 {
			o.enqueueDenied([]flow.KernelEvent{deniedPacket(flow.Ingress, "10.244.1.5:4000", "10.244.2.7:5432")}, 0)
		}
		o.processBatch(t.Context(), func() {})
		if got, want := readRecordsAsText(t, o, flow.Query{Resets: true}), "two: 7 records of reset traffic are missing"; batch == 0 && !strings.Contains(got, want) {
			t.Errorf("got no line with %q", want)
		}
	}
	if got := strings.Count(readRecordsAsText(t, o, flow.Query{Resets: true}), "→"); got >= batches*maxDeniedPerBatch {
		t.Errorf("got %d resets, want the oldest to be evicted", got)
	}
	const denial = "shop/web-6f9c7-abcde → data/db-0:5432 TCP  denied at ingress: no rule of data/default-deny allows it"
	if got := readRecordsAsText(t, o, flow.Query{}); got != denial {
		t.Errorf("a plain query: got %.300q, want only the denial", got)
	}
	stopped, stop := context.WithCancel(t.Context())
	stop()
	exported := 0
	if err := o.Follow(stopped, flow.Subscription{Firewall: true}, func(all []flow.Record) { exported += len(all) }); err != nil || exported != 1 {
		t.Errorf("the export got %d records (%v), want only the denial", exported, err)
	}
	if len(sink.observed) != 1 || len(sink.lostIn) > 0 {
		t.Errorf("the Sink got %d observations and the losses %v, want only the denial", len(sink.observed), sink.lostIn)
	}
}
