package observe

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
)

// TestFloodDoesNotHideAnotherClientsDenial fills a batch with a port scan before another pod is denied. That denial
// must be recorded, and must be the first notice, because the client's node accepts only a few from this node.
func TestFloodDoesNotHideAnotherClientsDenial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newShopCompiler()
		quiet := identity.Pod{Namespace: "shop", Name: "quiet", Addresses: kithtest.Addrs("10.244.1.6")}
		part := c.Part(kithtest.Addrs("10.244.1.5", "10.244.2.7")...)
		o, k := startObserver(t, compile.CompilerOf(compile.Input{
			Namespaces: part.Namespaces, Pods: append(part.Pods, quiet), Policies: part.Policies, Network: compile.Network{Node: "two", Nodes: part.Nodes},
		}))
		var notified []netip.Addr
		o.Tell = func(pod netip.Addr, _ []byte) { notified = append(notified, pod) }
		var packets []flow.Sight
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

func TestBurstOfAllowedFlowsIsKeptButFloodIsLimited(t *testing.T) {
	b, start := New(Options{Memory: 16 << 20}).allowed, time.Now()
	lostOf := func(n int, at time.Time) uint64 {
		before := b.lostByCause[causeRateLimit]
		for i := range n {
			s := deniedPacket(flow.Egress, "10.244.2.7:4000", fmt.Sprintf("198.18.%d.%d:443", i>>8, i&255))
			s.At = at
			b.add(s)
		}
		lost := b.lostByCause[causeRateLimit] - before
		b.takeBatch()
		return lost
	}
	if lost := lostOf(5000, start); lost != 0 {
		t.Errorf("lost %d flows of a burst, want none", lost)
	}
	if lost := lostOf(5000, start.Add(batchInterval)); lost < 4000 {
		t.Errorf("lost %d of 5,000 further flows, want most", lost)
	}
	if lost := lostOf(5000, start.Add(2*burstRecovery)); lost != 0 {
		t.Errorf("lost %d flows of a later burst, want none", lost)
	}
}
