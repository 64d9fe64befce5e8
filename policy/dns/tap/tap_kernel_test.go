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

	"github.com/kithnet/kith/kithtest"

	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/dns"
)

// testNetwork is three network namespaces: a node that routes between a pod and a DNS server.
type lab struct {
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

func newLab(t testing.TB) *lab {
	t.Helper()
	l := &lab{t, kithtest.NewNamespace(t), kithtest.NewNamespace(t), kithtest.NewNamespace(t)}
	l.wire(l.pod, "kith-0000000001", podAddresses, 1)
	l.wire(l.server, "out0", serverAddresses, 2)
	kithtest.Inside(t, l.node, func() {
		must(t, os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0o644))
		must(t, os.WriteFile("/proc/sys/net/ipv6/conf/all/forwarding", []byte("1"), 0o644))
	})
	return l
}

// connectToNode connects a namespace to the node like a pod: with a veth pair, a virtual link-local gateway and
// permanent neighbor entries.
func (l *lab) wire(place netns.NsHandle, name string, addresses []string, n byte) {
	l.Helper()
	near, far := net.HardwareAddr{2, 0, 0, 0, 0, n}, net.HardwareAddr{2, 0, 0, 0, 1, n}
	kithtest.Inside(l, l.node, func() {
		must(l, netlink.LinkAdd(&netlink.Veth{
			LinkAttrs: netlink.LinkAttrs{Name: name, HardwareAddr: near}, PeerName: "eth0", PeerHardwareAddr: far, PeerNamespace: netlink.NsFd(place),
		}))
		link := l.up(name)
		for _, a := range addresses {
			l.neighbour(link, a, far)
			must(l, netlink.RouteReplace(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: host(a), Scope: netlink.SCOPE_LINK}))
		}
	})
	kithtest.Inside(l, place, func() {
		link := l.up("eth0")
		for i, gateway := range []string{"169.254.1.1", "fe80::1"} {
			must(l, netlink.AddrAdd(link, &netlink.Addr{IPNet: host(addresses[i]), Flags: unix.IFA_F_NODAD}))
			l.neighbour(link, gateway, near)
			_, all, _ := net.ParseCIDR([]string{"0.0.0.0/0", "::/0"}[i])
			must(l, netlink.RouteReplace(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: all, Gw: host(gateway).IP, Flags: int(netlink.FLAG_ONLINK)}))
		}
	})
	l.await(l.node, name, nil)
	l.await(place, "eth0", addresses)
}

// awaitLinkReady waits until a link is up and its addresses have local routes. The kernel sets up both asynchronously.
func (l *lab) await(place netns.NsHandle, name string, addresses []string) {
	l.Helper()
	ready := func() bool {
		link, err := netlink.LinkByName(name)
		must(l, err)
		for _, a := range addresses {
			routes, err := netlink.RouteGet(host(a).IP)
			if err != nil || len(routes) == 0 || routes[0].Type != unix.RTN_LOCAL {
				return false
			}
		}
		return link.Attrs().OperState == netlink.OperUp
	}
	kithtest.Inside(l, place, func() {
		for end := time.Now().Add(time.Minute); !ready(); time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				l.Fatalf("%s does not carry", name)
			}
		}
	})
}

func (l *lab) up(name string) netlink.Link {
	l.Helper()
	link, err := netlink.LinkByName(name)
	must(l, err)
	must(l, netlink.LinkSetUp(link))
	return link
}

func (l *lab) neighbour(link netlink.Link, address string, mac net.HardwareAddr) {
	l.Helper()
	must(l, netlink.NeighSet(&netlink.Neigh{LinkIndex: link.Attrs().Index, State: netlink.NUD_PERMANENT, IP: host(address).IP, HardwareAddr: mac}))
}

func host(a string) *net.IPNet {
	addr := netip.MustParseAddr(a)
	return &net.IPNet{IP: addr.AsSlice(), Mask: net.CIDRMask(addr.BitLen(), addr.BitLen())}
}

// buildResponse returns a response to query with 1+more A records.
func reply(t testing.TB, query []byte, more int) []byte {
	t.Helper()
	var q dnsmessage.Message
	must(t, q.Unpack(query))
	q.Response = true
	for i := range 1 + more {
		q.Answers = append(q.Answers, dnsmessage.Resource{
			Header: dnsmessage.ResourceHeader{Name: q.Questions[0].Name, Class: dnsmessage.ClassINET, TTL: 30},
			Body:   &dnsmessage.AResource{A: [4]byte{203, 0, byte(113 + i/250), byte(7 + i%250)}},
		})
	}
	b, err := q.Pack()
	must(t, err)
	return b
}

func query(t testing.TB) []byte {
	t.Helper()
	m := dnsmessage.Message{Questions: []dnsmessage.Question{{
		Name: dnsmessage.MustNewName("www.example.com."), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET,
	}}}
	b, err := m.Pack()
	must(t, err)
	return b
}

// serveDNS responds to UDP and TCP queries at address until the test ends.
func (l *lab) serve(address string, more int) {
	l.Helper()
	at := netip.AddrPortFrom(netip.MustParseAddr(address), dnsPort)
	kithtest.Inside(l, l.server, func() {
		c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
		must(l, err)
		s, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
		must(l, err)
		l.Cleanup(func() { c.Close(); s.Close() })
		go func() {
			b := make([]byte, 512)
			for {
				n, from, err := c.ReadFromUDPAddrPort(b)
				if err != nil {
					return
				}
				_, _ = c.WriteToUDPAddrPort(reply(l, b[:n], more), from)
			}
		}()
		go func() {
			for {
				c, err := s.Accept()
				if err != nil {
					return
				}
				answer := reply(l, query(l), more)
				_, _ = c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(answer))), answer...))
			}
		}()
	})
}

// dial connects from the pod to port 53 of address.
func (l *lab) dial(network, address string) (c net.Conn) {
	l.Helper()
	kithtest.Inside(l, l.pod, func() {
		var err error
		c, err = net.DialTimeout(network, netip.AddrPortFrom(netip.MustParseAddr(address), dnsPort).String(), 20*time.Second)
		must(l, err)
	})
	l.Cleanup(func() { c.Close() })
	return c
}

func read(t testing.TB, c net.Conn, within time.Duration) (int, error) {
	t.Helper()
	must(t, c.SetReadDeadline(time.Now().Add(within)))
	return c.Read(make([]byte, 1<<16))
}

// resolveOnce sends one query and waits for the response. It does not retry, because a second response would reach the
// tap unexpectedly.
func (l *lab) ask(address string) {
	l.Helper()
	c := l.dial("udp", address)
	_, err := c.Write(query(l))
	must(l, err)
	if _, err = read(l, c, 20*time.Second); err != nil {
		l.Errorf("ask %s: no answer: %v", address, err)
	}
}

// receive returns the next value from c, and fails the test after a minute.
func next[T any](t testing.TB, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(time.Minute):
		t.Fatal("nothing came for a minute")
	}
	return v
}

type heard struct {
	pod  netip.Addr
	told []dns.Telling
}

// startBlockingTap runs a tap whose callback blocks until the test receives from the returned channel.
func (l *lab) open() (*Tap, chan heard) {
	l.Helper()
	calls := make(chan heard)
	tap := l.listening(func(ctx context.Context, pod netip.Addr, told []dns.Telling) {
		select {
		case calls <- heard{pod, told}:
		case <-ctx.Done():
		}
	})
	l.run(tap)
	return tap, calls
}

func addresses(s ...string) []netip.Addr {
	var out []netip.Addr
	for _, a := range s {
		out = append(out, netip.MustParseAddr(a))
	}
	return out
}

// singlePodFilter returns a filter for the test pod and its DNS server.
func audience() dns.Audience {
	return dns.Audience{Pods: addresses(podAddresses...), Servers: addresses(serverAddresses...)}
}

// TestResponseIsHeldUntilInspected checks both IP families, and that responses to unmonitored pods are not held.
func TestAnswersWait(t *testing.T) {
	l := newLab(t)
	tap, calls := l.open()
	for i, server := range serverAddresses {
		must(t, tap.Listen(dns.Audience{}))
		l.serve(server, 0)
		l.ask(server)
		must(t, tap.Listen(audience()))
		c := l.dial("udp", server)
		_, err := c.Write(query(t))
		must(t, err)
		if n, err := read(t, c, 300*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("%s: the pod had %d bytes (%v) before they were heard", server, n, err)
		}
		want := heard{netip.MustParseAddr(podAddresses[i]), []dns.Telling{{Name: "www.example.com", Address: netip.MustParseAddr("203.0.113.7"), TTL: 30 * time.Second}}}
		if d := cmp.Diff(want, next(t, calls), cmp.AllowUnexported(heard{}), cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); d != "" {
			t.Errorf("heard (-want +got)\n%s", d)
		}
		if _, err := read(t, c, 20*time.Second); err != nil {
			t.Errorf("%s: after it was heard: %v", server, err)
		}
	}
}

// TestLargeAndTCPResponsesAreNotHeld checks that TCP responses, and UDP responses that may exceed the pod's MTU, are
// inspected without being held.
func TestLongAnswersDoNotWait(t *testing.T) {
	l := newLab(t)
	for _, server := range serverAddresses {
		l.serve(server, 80)
		l.ask(server)
	}
	tap, calls := l.open()
	must(t, tap.Listen(audience()))
	for _, server := range serverAddresses {
		l.ask(server)
		if h := next(t, calls); len(h.told) != 81 {
			t.Errorf("%s: heard %d addresses over UDP", server, len(h.told))
		}
		if _, err := io.ReadFull(l.dial("tcp", server), make([]byte, 100)); err != nil {
			t.Errorf("%s: over TCP: %v", server, err)
		}
		if h := next(t, calls); len(h.told) != 81 {
			t.Errorf("%s: heard %d addresses over TCP", server, len(h.told))
		}
	}
}

// TestDNSWorksBeforeAndAfterTapRuns checks that name resolution does not depend on a running tap.
func TestAnswersFlowWithoutUs(t *testing.T) {
	l := newLab(t)
	l.serve(serverAddresses[0], 0)
	l.ask(serverAddresses[0])
	t.Run("while it is there", func(t *testing.T) {
		here := &lab{t, l.node, l.pod, l.server}
		tap, calls := here.open()
		must(t, tap.Listen(audience()))
		asked := make(chan struct{})
		go func() { defer close(asked); <-calls }()
		here.ask(serverAddresses[0])
		next(t, asked)
	})
	l.ask(serverAddresses[0])
}
