//go:build kernel

package datapathtest

import (
	"errors"
	"io"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/internal/nfttest"
)

func TestClosingPodKeepsOnlyEstablishedConnections(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.startEchoServers()
		pod, cluster := l.pods[0].endpoint, l.cluster()
		c := compiletest.CompilerOf(compiletest.Input{
			Pods: cluster.Pods, Namespaces: cluster.Namespaces, Attachments: l.attachments(), Network: l.network(),
			Policies: []policy.Policy{isolatingPolicy("pod2", policy.Ingress, allowPod("pod0"))},
		})
		c.SetTime(time.Now())
		c.SetClosingPeriod(time.Hour)
		nfttest.Reconcile(t, l.table, c.Ruleset())
		l.resumeFastPath()
		var flows []testFlow
		for _, peer := range []endpoint{l.remotePods[0], l.pods[1].endpoint, l.outside.endpoint, l.router.endpoint} {
			flows = append(flows, l.newFlow(pod, peer, family, identity.TCP, 80), l.newFlow(pod, peer, family, identity.UDP, 80))
		}
		flows = append(flows, l.newFlow(l.remotePods[0], pod, family, identity.TCP, 80), l.newFlow(l.pods[1].endpoint, pod, family, identity.TCP, 80))
		open := []tcpConn{l.openTCP(l.newFlow(l.remotePods[0], pod, family, identity.TCP, 90))}
		for i, peer := range []endpoint{l.remotePods[0], l.pods[1].endpoint, l.outside.endpoint, l.router.endpoint} {
			open = append(open, l.openTCP(l.newFlow(pod, peer, family, identity.TCP, uint16(91+i))))
		}
		byIdentity := l.openTCP(l.newFlow(pod, l.pods[2].endpoint, family, identity.TCP, 99))
		for _, f := range l.findMismatches(flows, func(testFlow) bool { return true }) {
			t.Fatalf("%s: got no connection before the deletion, want one", f)
		}

		c.DeletePod(identity.PodKey{Namespace: namespaceOf(pod.name), Name: pod.name})
		nfttest.Reconcile(t, l.table, c.Ruleset())
		l.resumeFastPath()
		for _, f := range l.findMismatches(flows, func(testFlow) bool { return false }) {
			t.Errorf("%s: got a new connection, want none", f)
		}
		l.checkDelivery(byIdentity, "after the deletion", false)
		for _, conn := range open {
			l.checkDelivery(conn, "after the deletion", true)
			must(t, "close", conn.client.(interface{ CloseWrite() error }).CloseWrite())
			must(t, "set a deadline", conn.server.SetDeadline(time.Now().Add(longTimeout)))
			if _, err := io.Copy(io.Discard, conn.server); err != nil {
				t.Errorf("%s: got %v, want EOF", conn, err)
			}
		}
	})
}

//kith:guest
func TestSYNForUnassignedIPIsRefused(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		must(t, "add the unreachable route", l.router.handle.RouteAdd(&netlink.Route{Dst: netipx.PrefixIPNet(localPodCIDRs[family]), Type: unix.RTN_UNREACHABLE}))
		ownIP := parseAddrs("10.244.1.2", "fd00:1::2")[family] // as on the device of a previous plugin
		l.addAddress(l.router, underlayLink, hostPrefix(ownIP))
		l.awaitNetworkReady()
		cluster := l.cluster()
		cluster.Policies = []policy.Policy{isolatingPolicy("pod1", policy.Egress, policy.Rule{AllPeers: true, AllPorts: true})}
		l.enforce(cluster, l.attachments()[:3]) // pod3 is starting
		dial := func(from endpoint, to netip.Addr, timeout time.Duration) (err error) {
			f := l.newFlow(from, l.pods[3].endpoint, family, identity.TCP, 80)
			f.Destination = to
			kithtest.InNamespace(t, from.ns, func() { _, err = dialFlow(f, timeout) })
			return err
		}
		// The kernel sends a source about six ICMP errors at once, and they would not read as a refusal.
		const poolSize = 30
		for _, from := range []endpoint{l.remotePods[0], l.mesh.endpoint, l.pods[0].endpoint, l.pods[1].endpoint} {
			for range poolSize {
				if err := dial(from, parseAddrs("10.244.1.99", "fd00:1::99")[family], longTimeout); !errors.Is(err, unix.ECONNREFUSED) {
					t.Fatalf("from %s: got %v, want a refusal", from.name, err)
				}
			}
		}
		if err := dial(l.remotePods[0], l.pods[3].addresses[family], shortTimeout); errors.Is(err, unix.ECONNREFUSED) {
			t.Error("got a refusal for a starting pod, want silence")
		}
		for _, a := range []netip.Addr{ownIP, localMeshIPs[family], l.pods[0].addresses[family]} {
			to := l.router.endpoint
			if l.isLocalPodIP(a) {
				to = l.pods[0].endpoint
			}
			f := l.newFlow(l.remotePods[0], to, family, identity.TCP, 90)
			f.Destination = a
			l.openTCP(f)
		}
	})
}
