//go:build kernel

package tap

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"

	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/fqdn/dns"
)

// testNetwork consists of three network namespaces: a pod, a DNS server, and a node that routes between them.
type testNetwork struct {
	testing.TB
	node, pod, server netns.NsHandle
}

var (
	podAddresses    = []string{"10.244.1.5", "fd00:1::5"}
	serverAddresses = []string{"10.96.0.10", "fd00:96::10"}
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newTestNetwork(t testing.TB) *testNetwork {
	t.Helper()
	l := &testNetwork{t, kithtest.NewNamespace(t), kithtest.NewNamespace(t), kithtest.NewNamespace(t)}
	l.connectToNode(l.pod, "kith-0000000001", podAddresses, 1)
	l.connectToNode(l.server, "out0", serverAddresses, 2)
	kithtest.InNamespace(t, l.node, func() {
		must(t, os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0o644))
		must(t, os.WriteFile("/proc/sys/net/ipv6/conf/all/forwarding", []byte("1"), 0o644))
	})
	return l
}

// connectToNode connects a namespace to the node like a pod: with a veth pair, a virtual link-local gateway and
// permanent neighbor entries.
func (tn *testNetwork) connectToNode(ns netns.NsHandle, name string, addresses []string, n byte) {
	tn.Helper()
	near, far := net.HardwareAddr{2, 0, 0, 0, 0, n}, net.HardwareAddr{2, 0, 0, 0, 1, n}
	kithtest.InNamespace(tn, tn.node, func() {
		must(tn, netlink.LinkAdd(&netlink.Veth{
			LinkAttrs: netlink.LinkAttrs{Name: name, HardwareAddr: near}, PeerName: "eth0", PeerHardwareAddr: far, PeerNamespace: netlink.NsFd(ns),
		}))
		link := tn.setLinkUp(name)
		for _, a := range addresses {
			tn.addNeighbor(link, a, far)
			must(tn, netlink.RouteReplace(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: hostPrefix(a), Scope: netlink.SCOPE_LINK}))
		}
	})
	kithtest.InNamespace(tn, ns, func() {
		link := tn.setLinkUp("eth0")
		for i, gateway := range []string{"169.254.1.1", "fe80::1"} {
			must(tn, netlink.AddrAdd(link, &netlink.Addr{IPNet: hostPrefix(addresses[i]), Flags: unix.IFA_F_NODAD}))
			tn.addNeighbor(link, gateway, near)
			_, all, _ := net.ParseCIDR([]string{"0.0.0.0/0", "::/0"}[i])
			must(tn, netlink.RouteReplace(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: all, Gw: hostPrefix(gateway).IP, Flags: int(netlink.FLAG_ONLINK)}))
		}
	})
	tn.awaitLinkReady(tn.node, name, nil)
	tn.awaitLinkReady(ns, "eth0", addresses)
}

// awaitLinkReady waits until a link is up and its addresses have local routes. The kernel sets up both asynchronously.
func (tn *testNetwork) awaitLinkReady(ns netns.NsHandle, name string, addresses []string) {
	tn.Helper()
	ready := func() bool {
		link, err := netlink.LinkByName(name)
		must(tn, err)
		for _, a := range addresses {
			routes, err := netlink.RouteGet(hostPrefix(a).IP)
			if err != nil || len(routes) == 0 || routes[0].Type != unix.RTN_LOCAL {
				return false
			}
		}
		return link.Attrs().OperState == netlink.OperUp
	}
	kithtest.InNamespace(tn, ns, func() {
		for end := time.Now().Add(time.Minute); !ready(); time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				tn.Fatalf("timed out waiting for link %s", name)
			}
		}
	})
}

func (tn *testNetwork) setLinkUp(name string) netlink.Link {
	tn.Helper()
	link, err := netlink.LinkByName(name)
	must(tn, err)
	must(tn, netlink.LinkSetUp(link))
	return link
}

func (tn *testNetwork) addNeighbor(link netlink.Link, address string, mac net.HardwareAddr) {
	tn.Helper()
	must(tn, netlink.NeighSet(&netlink.Neigh{LinkIndex: link.Attrs().Index, State: netlink.NUD_PERMANENT, IP: hostPrefix(address).IP, HardwareAddr: mac}))
}

func hostPrefix(a string) *net.IPNet {
	addr := netip.MustParseAddr(a)
	return &net.IPNet{IP: addr.AsSlice(), Mask: net.CIDRMask(addr.BitLen(), addr.BitLen())}
}

// buildResponse returns a response to query that has one A record plus extraRecords more.
func buildResponse(t testing.TB, query []byte, extraRecords int) []byte {
	t.Helper()
	var q dnsmessage.Message
	must(t, q.Unpack(query))
	q.Response = true
	for i := range 1 + extraRecords {
		q.Answers = append(q.Answers, dnsmessage.Resource{
			Header: dnsmessage.ResourceHeader{Name: q.Questions[0].Name, Class: dnsmessage.ClassINET, TTL: 30},
			Body:   &dnsmessage.AResource{A: [4]byte{203, 0, byte(113 + i/250), byte(7 + i%250)}},
		})
	}
	b, err := q.Pack()
	must(t, err)
	return b
}

func buildQuery(t testing.TB) []byte {
	t.Helper()
	m := dnsmessage.Message{Questions: []dnsmessage.Question{{
		Name: dnsmessage.MustNewName("www.example.com."), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET,
	}}}
	b, err := m.Pack()
	must(t, err)
	return b
}

// serveDNS responds to UDP and TCP queries at address until the test ends.
func (tn *testNetwork) serveDNS(address string, extraRecords int) {
	tn.Helper()
	at := netip.AddrPortFrom(netip.MustParseAddr(address), dnsPort)
	kithtest.InNamespace(tn, tn.server, func() {
		c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
		must(tn, err)
		s, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
		must(tn, err)
		tn.Cleanup(func() { c.Close(); s.Close() })
		go func() {
			b := make([]byte, 512)
			for {
				n, from, err := c.ReadFromUDPAddrPort(b)
				if err != nil {
					return
				}
				_, _ = c.WriteToUDPAddrPort(buildResponse(tn, b[:n], extraRecords), from)
			}
		}()
		go func() {
			for {
				c, err := s.Accept()
				if err != nil {
					return
				}
				answer := buildResponse(tn, buildQuery(tn), extraRecords)
				_, _ = c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(answer))), answer...))
			}
		}()
	})
}

// dial connects from the pod to port 53 of address.
func (tn *testNetwork) dial(network, address string) (c net.Conn) {
	tn.Helper()
	kithtest.InNamespace(tn, tn.pod, func() {
		var err error
		c, err = net.DialTimeout(network, netip.AddrPortFrom(netip.MustParseAddr(address), dnsPort).String(), 20*time.Second)
		must(tn, err)
	})
	tn.Cleanup(func() { c.Close() })
	return c
}

func readWithTimeout(t testing.TB, c net.Conn, within time.Duration) (int, error) {
	t.Helper()
	must(t, c.SetReadDeadline(time.Now().Add(within)))
	return c.Read(make([]byte, 1<<16))
}

// resolveOnce sends one query and waits for the response. It does not retry, because a second response would reach the
// tap unexpectedly.
func (tn *testNetwork) resolveOnce(address string) {
	tn.Helper()
	c := tn.dial("udp", address)
	_, err := c.Write(buildQuery(tn))
	must(tn, err)
	if _, err = readWithTimeout(tn, c, 20*time.Second); err != nil {
		tn.Errorf("query %s: no response: %v", address, err)
	}
}

// receive returns the next value from c, and fails the test after a minute.
func receive[T any](t testing.TB, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(time.Minute):
		t.Fatal("timed out waiting on a channel")
	}
	return v
}

type inspectedResponse struct {
	pod     netip.Addr
	records []dns.Record
}

// startBlockingTap runs a tap whose callback blocks until the test receives from the returned channel.
func (tn *testNetwork) startBlockingTap() (*Tap, chan inspectedResponse) {
	tn.Helper()
	calls := make(chan inspectedResponse)
	tap := tn.openTap(func(ctx context.Context, pod netip.Addr, records []dns.Record) {
		select {
		case calls <- inspectedResponse{pod, records}:
		case <-ctx.Done():
		}
	})
	tn.runTap(tap)
	return tap, calls
}

func mustParseAddrs(s ...string) []netip.Addr {
	var out []netip.Addr
	for _, a := range s {
		out = append(out, netip.MustParseAddr(a))
	}
	return out
}

// singlePodFilter returns a filter for the test pod and its DNS server.
func singlePodFilter() dns.CaptureFilter {
	return dns.CaptureFilter{Pods: mustParseAddrs(podAddresses...), Servers: mustParseAddrs(serverAddresses...)}
}

// TestResponseIsHeldUntilInspected checks that a pod receives a DNS response only after the tap's callback has
// returned, for IPv4 and IPv6. Responses to unmonitored pods must not be delayed.
func TestResponseIsHeldUntilInspected(t *testing.T) {
	l := newTestNetwork(t)
	tap, calls := l.startBlockingTap()
	for i, server := range serverAddresses {
		must(t, tap.SetFilter(dns.CaptureFilter{}))
		l.serveDNS(server, 0)
		l.resolveOnce(server)
		must(t, tap.SetFilter(singlePodFilter()))
		c := l.dial("udp", server)
		_, err := c.Write(buildQuery(t))
		must(t, err)
		if n, err := readWithTimeout(t, c, 300*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s: the pod read %d bytes (error %v) before inspection, want a timeout", server, n, err)
		}
		want := inspectedResponse{netip.MustParseAddr(podAddresses[i]), []dns.Record{{Name: "www.example.com", Address: netip.MustParseAddr("203.0.113.7"), TTL: 30 * time.Second}}}
		if d := cmp.Diff(want, receive(t, calls), cmp.AllowUnexported(inspectedResponse{}), cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); d != "" {
			t.Errorf("inspected (-want +got)\n%s", d)
		}
		if _, err := readWithTimeout(t, c, 20*time.Second); err != nil {
			t.Errorf("%s: no response after inspection: %v", server, err)
		}
	}
}

// TestLargeAndTCPResponsesAreInspectedWithoutDelay checks that TCP responses, and UDP responses that may exceed the
// pod's MTU, reach the pod without waiting for their inspection.
func TestLargeAndTCPResponsesAreInspectedWithoutDelay(t *testing.T) {
	l := newTestNetwork(t)
	for _, server := range serverAddresses {
		l.serveDNS(server, 80)
		l.resolveOnce(server)
	}
	tap, calls := l.startBlockingTap()
	must(t, tap.SetFilter(singlePodFilter()))
	for _, server := range serverAddresses {
		l.resolveOnce(server)
		if h := receive(t, calls); len(h.records) != 81 {
			t.Errorf("%s: got %d addresses over UDP, want 81", server, len(h.records))
		}
		if _, err := io.ReadFull(l.dial("tcp", server), make([]byte, 100)); err != nil {
			t.Errorf("%s: over TCP: %v", server, err)
		}
		if h := receive(t, calls); len(h.records) != 81 {
			t.Errorf("%s: got %d addresses over TCP, want 81", server, len(h.records))
		}
	}
}

// TestDNSWorksBeforeAndAfterTapRuns checks that name resolution does not depend on a running tap.
func TestDNSWorksBeforeAndAfterTapRuns(t *testing.T) {
	l := newTestNetwork(t)
	l.serveDNS(serverAddresses[0], 0)
	l.resolveOnce(serverAddresses[0])
	t.Run("while the tap runs", func(t *testing.T) {
		here := &testNetwork{t, l.node, l.pod, l.server}
		tap, calls := here.startBlockingTap()
		must(t, tap.SetFilter(singlePodFilter()))
		inspected := make(chan struct{})
		go func() { defer close(inspected); <-calls }()
		here.resolveOnce(serverAddresses[0])
		receive(t, inspected)
	})
	l.resolveOnce(serverAddresses[0])
}
