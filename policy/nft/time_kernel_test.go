//go:build kernel

package nft

import (
	"net"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestRuleWithDeadlineExpiresWithoutTableUpdate checks that a rule with a deadline stops matching by the kernel's
// clock, without another transaction.
func TestRuleWithDeadlineExpiresWithoutTableUpdate(t *testing.T) {
	ns := kithtest.NewNamespace(t)
	table := openTable(t, ns)
	var from, to *net.UDPConn
	kithtest.InNamespace(t, ns, func() {
		lo, err := netlink.LinkByName("lo")
		must(t, "find lo", err)
		must(t, "set lo up", netlink.LinkSetUp(lo))
		to, err = net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
		must(t, "listen", err)
		from, err = net.DialUDP("udp4", nil, to.LocalAddr().(*net.UDPAddr))
		must(t, "dial", err)
	})
	defer func() { _, _ = from.Close(), to.Close() }()
	end := time.Now().Truncate(time.Second).Add(2 * time.Second)
	r := ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}
	putChain(r, "input", &ruleset.Hook{Type: "filter", Name: "input", Priority: 0},
		exprList{ruleset.TimeBefore{Second: end.Unix()}, ruleset.Counter{}, ruleset.Verdict{Kind: ruleset.Drop}})
	nfttest.Reconcile(t, table, r)
	for {
		sent := time.Now()
		_, err := from.Write([]byte("x"))
		must(t, "send", err)
		must(t, "set deadline", to.SetReadDeadline(time.Now().Add(50*time.Millisecond)))
		_, err = to.Read(make([]byte, 1))
		switch got := time.Now(); {
		case err == nil && got.Before(end):
			t.Fatalf("a packet was delivered %v before the rule expired", end.Sub(got))
		case err == nil:
			return
		case sent.Sub(end) > time.Minute:
			t.Fatal("packets are still dropped a minute after the rule expired")
		}
	}
}
