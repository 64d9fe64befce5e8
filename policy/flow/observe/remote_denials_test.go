package observe

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
)

// TestIngressDenialIsReportedToSourceNode checks that the source pod's node records the denial under the denying node's
// name and ignores invalid notices. It also checks that both nodes limit the number of notices.
func TestIngressDenialIsReportedToSourceNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newShopCompiler()
		one := New(Options{
			Log: slog.New(slog.DiscardHandler), Node: "one", Memory: 16 << 20, CheckLogging: func() error { return nil }, ReadDenied: make(fakeNFLOG).listen,
			WithCompiler: func(_ context.Context, query func(*compile.Compiler)) error { query(c); return nil },
		})
		one.SetNetwork(compile.Network{Nodes: c.ClusterSubset().Nodes})
		go func() { _ = one.Run(t.Context()) }()
		sent := 0
		senderPodCIDRs := kithtest.Prefixes("10.244.2.0/24")
		two, k := startObserver(t, c)
		two.SendNotice = func(pod netip.Addr, notice []byte) {
			sent++
			if pod != netip.MustParseAddr("10.244.1.5") {
				t.Errorf("sent a notice for pod %s, want only 10.244.1.5", pod)
			}
			one.ReceiveNotice("two", senderPodCIDRs, notice)
			one.ReceiveNotice("three", kithtest.Prefixes("10.244.3.0/24"), notice)
		}
		k.sendDenied(deniedPacket(flow.Ingress, "10.244.1.5:4000", "10.244.2.7:5432"), deniedPacket(flow.Egress, "10.244.2.7:4000", "192.0.2.9:443"), deniedPacket(flow.Ingress, "192.0.2.9:1", "10.244.2.7:80"))
		time.Sleep(time.Second)
		synctest.Wait()
		want := "shop/web-6f9c7-abcde → data/db-0:5432 TCP  denied at ingress: no rule of data/default-deny allows it, reported by two"
		if got := readRecordsAsText(t, one, flow.Query{}); got != want || sent != 1 {
			t.Errorf("sent %d notices (want 1); got records\n%s\nwant\n%s", sent, got, want)
		}
		notice := func(source, policy string) []byte {
			return []byte(`{"protocol":6,"source":"` + source + `:1","destination":"10.244.2.7:80","why":{"policy":"` + policy + `"}}`)
		}
		for _, bad := range []string{"", "{", string(notice("10.244.9.5", "a")), string(notice("10.244.1.5", `\u001b[2J`))} {
			one.ReceiveNotice("two", senderPodCIDRs, []byte(bad))
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if got := readRecordsAsText(t, one, flow.Query{}); got != want {
			t.Errorf("an invalid notice changed the records:\n%s", got)
		}
		for i := range 10 * maxNoticesReceived {
			one.ReceiveNotice("two", senderPodCIDRs, notice("10.244.1.5", fmt.Sprint(i)))
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if n := strings.Count(readRecordsAsText(t, one, flow.Query{}), "\n"); n > 2*maxNoticesPerSource {
			t.Errorf("got %d records for a flood of notices, want at most %d", n, 2*maxNoticesPerSource)
		}
		var many []flow.KernelEvent
		for i := range maxDeniedPerBatch {
			many = append(many, deniedPacket(flow.Ingress, "10.244.1.5:4000", fmt.Sprintf("10.244.2.7:%d", i+1)))
		}
		sent = 0
		k.sendDenied(many...)
		time.Sleep(time.Second)
		synctest.Wait()
		if sent != maxNoticesPerSource {
			t.Errorf("sent %d notices for one pod in a batch, want %d", sent, maxNoticesPerSource)
		}
	})
}
