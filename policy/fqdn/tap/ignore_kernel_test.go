//go:build kernel

package tap

import (
	"context"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kithnet/kith/policy/fqdn/dns"
)

func TestIgnoredResponseIsDeliveredWithoutInspection(t *testing.T) {
	l := newTestNetwork(t)
	var inspected atomic.Int64
	var ignored sync.Map
	tap := l.openTap(func(context.Context, netip.Addr, []dns.Record) { inspected.Add(1) })
	tap.Ignore(func(client netip.AddrPort) bool { _, found := ignored.Load(client.String()); return found })
	l.runTap(tap)
	must(t, tap.SetFilter(singlePodFilter()))
	for _, server := range serverAddresses {
		l.serveDNS(server, 0)
		c := l.dial("udp", server)
		ignored.Store(c.LocalAddr().String(), true)
		_, err := c.Write(buildQuery(t))
		must(t, err)
		_, err = readWithTimeout(t, c, 20*time.Second)
		must(t, err)
		l.resolveOnce(server)
		if got := inspected.Swap(0); got != 1 {
			t.Errorf("%s: got %d inspected responses, want only the one to the pod's own socket", server, got)
		}
	}
}
