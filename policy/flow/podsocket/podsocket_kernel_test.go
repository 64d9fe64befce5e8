//go:build kernel

package podsocket

import (
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/flow"
)

// connectOnLoopback connects to a new listener, and returns the connection's two ends.
func connectOnLoopback(t *testing.T, network, ip string) (source, destination netip.AddrPort) {
	t.Helper()
	listener, err := net.Listen("tcp", net.JoinHostPort(ip, "0"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	conn, err := net.Dial(network, listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return netip.MustParseAddrPort(conn.LocalAddr().String()), netip.MustParseAddrPort(conn.RemoteAddr().String())
}

func TestServiceIsTheDestinationOfThePodsSocket(t *testing.T) {
	pod, backend := kithtest.NewNamespace(t), netip.MustParseAddrPort("192.0.2.1:8080")
	var denied []flow.KernelEvent
	var want []netip.AddrPort
	add := func(protocol uint8, source, destination, service netip.AddrPort) {
		denied = append(denied, flow.KernelEvent{FromHeaders: true, Connection: flow.Connection{Protocol: protocol, Source: source, Destination: destination}})
		want = append(want, service)
	}
	kithtest.InNamespace(t, pod, func() {
		if err := netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: 1}}); err != nil {
			t.Fatal(err)
		}
		for _, ip := range []string{"127.0.0.1", "::1"} {
			for network, protocol := range map[string]uint8{"tcp": unix.IPPROTO_TCP, "udp": unix.IPPROTO_UDP} {
				source, dialed := connectOnLoopback(t, network, ip)
				add(protocol, source, backend, dialed)
				add(protocol, source, dialed, netip.AddrPort{})                                // not translated
				add(protocol, netip.AddrPortFrom(source.Addr(), 1), backend, netip.AddrPort{}) // already closed
			}
		}
	})
	r := Resolver{Attachments: func() []cni.Attachment {
		return []cni.Attachment{{Netns: fmt.Sprint("/proc/self/fd/", int(pod)), Addresses: kithtest.Addrs("127.0.0.1", "::1")}}
	}}
	r.SetServices(denied)
	for i, e := range denied {
		if e.Service != want[i] {
			t.Errorf("%s from %s to %s: got Service %s, want %s", e.ProtocolName(), e.Source, e.Destination, e.Service, want[i])
		}
	}
	r.periodEnd = time.Now().Add(time.Hour)
	for port := range uint16(100) {
		denied[0].Source = netip.AddrPortFrom(denied[0].Source.Addr(), port+1)
		r.SetServices(denied[:1])
	}
	if got := r.lookupsByPod[denied[0].Source.Addr()]; got != maxPerPod {
		t.Errorf("got %d lookups for a flood, want %d", got, maxPerPod)
	}
}
