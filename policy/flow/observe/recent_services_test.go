package observe

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
)

// TestRecordsNameTheirService covers a denied packet, an allowed connection, the same connection in another node's
// denial notice, and a direct connection to the same pod, which must not be merged with the one to the Service.
func TestRecordsNameTheirService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, service := newShopCompiler(), netip.MustParseAddrPort("10.96.0.9:80")
		o, k := startObserver(t, c)
		o.SetNetwork(compile.Network{Nodes: c.ClusterSubset().Nodes})
		o.ServiceName = func(protocol string, destination netip.AddrPort) string {
			return map[string]string{"TCP 10.96.0.9:80": "shop/web", "TCP 10.96.0.9:0": "shop/web"}[protocol+" "+destination.String()]
		}
		denied := deniedPacket(flow.Egress, "10.244.2.7:3000", "192.0.2.9:443")
		viaService := deniedPacket(flow.Egress, "10.244.2.7:4000", "10.244.1.5:8080").Connection
		denied.Service, viaService.Service = service, service
		k.sendDenied(denied)
		time.Sleep(time.Second)
		k.sendDenied(deniedPacket(flow.Egress, "10.244.2.7:3001", service.String())) // a Service without endpoints
		for _, connection := range []flow.Connection{viaService, deniedPacket(flow.Egress, "10.244.2.7:4001", "10.244.1.5:8080").Connection} {
			time.Sleep(time.Second)
			o.enqueueConntrackEvents([]flow.ConntrackEvent{{At: time.Now(), Connection: connection}}, 0)
			time.Sleep(time.Second)
			o.ReceiveNotice("one", kithtest.Prefixes("10.244.1.0/24"), []byte(`{"protocol":6,"source":"`+connection.Source.String()+`","destination":"10.244.1.5:8080"}`))
		}
		time.Sleep(time.Second)
		want := `data/db-0 → 192.0.2.9:443 TCP  denied at egress by no-outside, via Service shop/web
data/db-0 → 10.96.0.9:80 TCP  denied at egress, via Service shop/web, allowed by the current policies; the Service had no endpoint for this port
data/db-0 → shop/web-6f9c7-abcde:8080 TCP  allowed at egress, via Service shop/web
data/db-0 → shop/web-6f9c7-abcde:8080 TCP  denied at ingress, via Service shop/web, reported by one
data/db-0 → shop/web-6f9c7-abcde:8080 TCP  allowed at egress
data/db-0 → shop/web-6f9c7-abcde:8080 TCP  denied at ingress, reported by one`
		if got := readRecordsAsText(t, o, flow.Query{}); got != want {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
	})
}

func TestRecentServicesStayBounded(t *testing.T) {
	var r recentServices
	connection := func(port int) flow.Connection {
		return flow.Connection{Source: netip.AddrPortFrom(netip.IPv6Loopback(), uint16(port))}
	}
	const total = 5 * recentServicesPerGeneration
	for port := range total {
		c := connection(port)
		c.Service = c.Source
		r.add(c)
	}
	if r.lookup(connection(0)).IsValid() || !r.lookup(connection(total-recentServicesPerGeneration)).IsValid() {
		t.Error("want the oldest connection evicted, and the newest generation kept")
	}
}
