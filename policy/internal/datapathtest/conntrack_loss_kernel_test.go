//go:build kernel

package datapathtest

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/google/nftables"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// closesAfterWrite writes to conn, and reports whether the connection is then closed or reset before the deadline. The
// write is needed because the reset is sent only in response to a packet.
func closesAfterWrite(t testing.TB, conn net.Conn) bool {
	t.Helper()
	must(t, "set deadline", conn.SetDeadline(time.Now().Add(longTimeout)))
	_, _ = conn.Write([]byte("anybody?"))
	_, err := io.Copy(io.Discard, conn) // read earlier data, up to the reset or EOF
	return !errors.Is(err, os.ErrDeadlineExceeded)
}

// TestConnectionsLostByConntrackAreReset checks that an allowed connection of an isolated pod does not hang when its
// conntrack entry disappears. Each endpoint must get a reset when it next writes, whichever endpoint writes first.
func TestConnectionsLostByConntrackAreReset(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		service := netip.AddrPortFrom(parseAddrs("10.96.0.1", "fd96::1")[family], 90)
		a := l.addForeignChain("service", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, -100)
		a.addDNAT(identity.TCP, service, netip.AddrPortFrom(l.pods[1].addresses[family], 90))
		must(t, "make service", a.conn.Flush())
		allowAll := policy.Rule{AllPeers: true, AllPorts: true}
		bound := isolatingPolicy("pod2", policy.Egress, policy.Rule{Action: policy.Accept, AllPeers: true, AllPorts: true})
		bound.Tier = policy.Admin
		bound.Namespace = ""
		bound.Namespaces = labels.Everything()
		l.enforcePolicies(isolatingPolicy("pod0", policy.Ingress, allowAll), isolatingPolicy("pod1", policy.Egress, allowAll), bound)
		byService := l.newFlow(l.pods[3].endpoint, l.pods[1].endpoint, family, identity.TCP, 90)
		byService.serviceAddr = service
		for name, f := range map[string]testFlow{
			"from a remote pod":              l.newFlow(l.remotePods[0], l.pods[0].endpoint, family, identity.TCP, 80),
			"to a remote pod":                l.newFlow(l.pods[1].endpoint, l.remotePods[0], family, identity.TCP, 81),
			"between two local pods":         l.newFlow(l.pods[3].endpoint, l.pods[0].endpoint, family, identity.TCP, 82),
			"by a Service":                   byService,
			"to outside":                     l.newFlow(l.pods[1].endpoint, l.outside.endpoint, family, identity.TCP, 83),
			"from the node":                  l.newFlow(l.router.endpoint, l.pods[2].endpoint, family, identity.TCP, 84),
			"to the node":                    l.newFlow(l.pods[2].endpoint, l.router.endpoint, family, identity.TCP, 85),
			"of a pod under an Admin policy": l.newFlow(l.pods[2].endpoint, l.pods[3].endpoint, family, identity.TCP, 86),
		} {
			for _, first := range []string{"client", "server"} {
				c := l.openTCP(f)
				l.checkDelivery(c, name, true)
				l.flushConntrack()
				both := []net.Conn{c.client, c.server}
				if first == "server" {
					both = []net.Conn{c.server, c.client}
				}
				for i, conn := range both {
					if !closesAfterWrite(t, conn) {
						t.Fatalf("%s, the %s writes first: writer %d hangs", name, first, i+1)
					}
				}
				c.client.Close()
				c.server.Close()
			}
		}
	})
}

// TestStraySegmentsDoNotResetOpenConnections checks that TCP segments that belong to no known connection do not affect
// open connections, and that a reset without a connection is dropped.
func TestStraySegmentsDoNotResetOpenConnections(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.enforcePolicies(isolatingPolicy("pod0", policy.Ingress, allowPod("remote0")))
		open := l.openTCP(l.newFlow(l.remotePods[0], l.pods[0].endpoint, family, identity.TCP, 80))
		l.checkDelivery(open, "at first", true)
		stranger := l.newFlow(l.remotePods[1], l.pods[0].endpoint, family, identity.TCP, 80)
		for range 20 {
			l.inject(l.mesh, l.frameToRouter(l.mesh, tcpPacket(stranger, 1234, tcpACK, newMarker())))
		}
		l.checkDelivery(open, "while another pod's stray segments are rejected", true)
		marker := newMarker()
		if l.capturesMarker(l.pods[0].endpoint, marker, shortTimeout, func() { l.inject(l.mesh, l.frameToRouter(l.mesh, tcpPacket(stranger, 1235, tcpRST, marker))) }) {
			t.Error("a reset without a connection was delivered")
		}
	})
}
