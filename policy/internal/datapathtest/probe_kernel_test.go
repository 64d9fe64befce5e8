//go:build kernel

package datapathtest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

const protoICMP, protoICMPv6 identity.Protocol = 1, 58

// echoPorts are the ports on which every endpoint runs an echo server.
var echoPorts = []uint16{80, 81, 5000, 5003, 8080}

// startEchoServers starts TCP and UDP echo servers on every port of every endpoint.
func (l *lab) startEchoServers() {
	for _, e := range l.endpoints() {
		kithtest.InNamespace(l, e.ns, func() {
			for _, a := range e.addresses {
				for _, p := range echoPorts {
					l.serveTCP(netip.AddrPortFrom(a, p))
					l.serveUDP(netip.AddrPortFrom(a, p))
				}
			}
		})
	}
}

func (l *lab) serveTCP(at netip.AddrPort) {
	listener, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
	must(l, "listen", err)
	l.Cleanup(func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				_, _ = io.Copy(conn, conn)
			}()
		}
	}()
}

func (l *lab) serveUDP(at netip.AddrPort) {
	conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
	must(l, "listen", err)
	l.Cleanup(func() { conn.Close() })
	go func() {
		b := make([]byte, 1500)
		for {
			n, from, err := conn.ReadFromUDPAddrPort(b)
			if err != nil {
				return
			}
			_, _ = conn.WriteToUDPAddrPort(b[:n], from)
		}
	}()
}

// testFlow is a connection that a test attempts between two endpoints.
type testFlow struct {
	from, to endpoint
	policy.Flow
	serviceAddr netip.AddrPort // if valid, the Service or NodePort address to dial instead of the destination
}

func (f testFlow) String() string {
	return fmt.Sprintf("%s %s → %s %s, protocol %s port %d", f.from.name, f.Source, f.to.name, f.Destination, f.Protocol, f.Port)
}

// connects reports whether a flow gets a reply or, for SCTP, whether its first packet arrives.
func (l *lab) connects(f testFlow, timeout time.Duration) bool {
	var passed bool
	kithtest.InNamespace(l, f.from.ns, func() {
		switch f.Protocol {
		case protoICMP, protoICMPv6:
			passed = ping(f, timeout)
		case identity.SCTP:
			passed = l.deliversSCTP(f, timeout)
		default:
			passed = dialAndEcho(f, timeout)
		}
	})
	return passed
}

// dialAndEcho opens a connection, and reports whether the server echoes data on it.
func dialAndEcho(f testFlow, timeout time.Duration) bool {
	conn, err := dialFlow(f, timeout)
	if err != nil {
		return false
	}
	defer conn.Close()
	return echoSucceeds(conn, timeout)
}

func dialFlow(f testFlow, timeout time.Duration) (net.Conn, error) {
	to := f.serviceAddr
	if !to.IsValid() {
		to = netip.AddrPortFrom(f.Destination, f.Port)
	}
	d := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(f.Source, 0)), Timeout: timeout}
	network := "tcp"
	if f.Protocol == identity.UDP {
		d.LocalAddr, network = net.UDPAddrFromAddrPort(netip.AddrPortFrom(f.Source, 0)), "udp"
	}
	return d.DialContext(context.Background(), network, to.String())
}

// echoSucceeds reports whether the server echoes data on an open connection.
func echoSucceeds(conn net.Conn, timeout time.Duration) bool {
	marker, b := []byte("kith and kin"), make([]byte, 12)
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return false
	}
	if _, err := conn.Write(marker); err != nil {
		return false
	}
	_, err := io.ReadFull(conn, b)
	return err == nil && bytes.Equal(b, marker)
}

// ping reports whether an ICMP echo request gets a reply.
func ping(f testFlow, timeout time.Duration) bool {
	network, request, answer := "ip4:icmp", byte(8), byte(0)
	if f.Protocol == protoICMPv6 {
		network, request, answer = "ip6:ipv6-icmp", 128, 129
	}
	conn, err := net.ListenPacket(network, f.Source.String())
	if err != nil {
		return false
	}
	defer conn.Close()
	marker := []byte(f.String())
	if _, err := conn.WriteTo(icmpMessage(f, request, marker), &net.IPAddr{IP: f.Destination.AsSlice()}); err != nil {
		return false
	}
	_ = conn.SetReadDeadline(time.Now().Add(timeout))
	for b := make([]byte, 1500); ; {
		n, _, err := conn.ReadFrom(b)
		if err != nil {
			return false
		}
		if b[0] == answer && bytes.Contains(b[:n], marker) {
			return true
		}
	}
}

// findMismatches probes all flows concurrently, and returns those whose result differs from want. A flow that should
// pass is retried with longer timeouts, because the machine may be busy.
func (l *lab) findMismatches(flows []testFlow, want func(testFlow) bool) []testFlow {
	const timeout = 400 * time.Millisecond
	var mu sync.Mutex
	var mismatched []testFlow
	var group sync.WaitGroup
	slots := make(chan struct{}, 40)
	for _, f := range flows {
		group.Add(1)
		slots <- struct{}{}
		go func() {
			defer group.Done()
			defer func() { <-slots }()
			wanted := want(f)
			got := l.connects(f, timeout)
			for try := 0; try < 3 && wanted && !got; try++ {
				got = l.connects(f, 5*timeout)
			}
			if got != wanted {
				mu.Lock()
				mismatched = append(mismatched, f)
				mu.Unlock()
			}
		}()
	}
	group.Wait()
	// Concurrent probes can overload a slow machine. Retry the flows that failed but should pass, one at a time.
	return slices.DeleteFunc(mismatched, func(f testFlow) bool { return want(f) && l.connects(f, longTimeout) })
}

// newFlow returns a flow between the endpoints' first addresses of a family (0 for IPv4, 1 for IPv6).
func (l *lab) newFlow(from, to endpoint, family int, protocol identity.Protocol, port uint16) testFlow {
	if protocol == protoICMP && family == 1 {
		protocol = protoICMPv6
	}
	return testFlow{from: from, to: to, Flow: policy.Flow{Source: from.addresses[family], Destination: to.addresses[family], Protocol: protocol, Port: port}}
}

// forEachIPFamily runs test as a subtest for IPv4 (family 0) and IPv6 (family 1).
func forEachIPFamily(t *testing.T, test func(t *testing.T, family int)) {
	t.Helper()
	for family, name := range []string{"IPv4", "IPv6"} {
		t.Run(name, func(t *testing.T) { test(t, family) })
	}
}
