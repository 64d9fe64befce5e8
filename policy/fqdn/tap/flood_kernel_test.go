//go:build kernel

package tap

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"

	"github.com/vishvananda/netlink"
	"golang.org/x/net/dns/dnsmessage"

	"github.com/kithnet/kith/policy/fqdn/dns"
)

// untrustedServer is an additional IP in the DNS server's namespace that the tap does not trust.
const untrustedServer = "192.0.2.66"

var secondPodAddresses = []string{"10.244.1.6", "fd00:1::6"}

// newTwoPodNetwork builds a test network with two pods, and returns one testNetwork for each pod. Both share the node
// and the DNS server. The server's namespace also gets the IP untrustedServer.
func newTwoPodNetwork(t *testing.T) (*testNetwork, *testNetwork) {
	t.Helper()
	l := newTestNetwork(t)
	neighbour := &testNetwork{t, l.node, kithtest.NewNamespace(t), l.server}
	l.connectToNode(neighbour.pod, "kith-0000000002", secondPodAddresses, 3)
	kithtest.InNamespace(t, l.server, func() {
		link, err := netlink.LinkByName("eth0")
		must(t, err)
		must(t, netlink.AddrAdd(link, &netlink.Addr{IPNet: hostPrefix(untrustedServer)}))
	})
	kithtest.InNamespace(t, l.node, func() {
		link, err := netlink.LinkByName("out0")
		must(t, err)
		must(t, netlink.RouteReplace(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: hostPrefix(untrustedServer), Scope: netlink.SCOPE_LINK}))
		l.addNeighbor(link, untrustedServer, net.HardwareAddr{2, 0, 0, 0, 1, 2})
	})
	return l, neighbour
}

func bothPodsFilter() dns.CaptureFilter {
	filter := singlePodFilter()
	filter.Pods = append(filter.Pods, mustParseAddrs(secondPodAddresses...)...)
	return filter
}

// openTap opens a tap in the node's namespace that passes inspected responses to onResponse. It does not start the tap.
func (tn *testNetwork) openTap(onResponse dns.ResponseFunc) *Tap {
	tn.Helper()
	return tn.openTapWithMissedCallback(onResponse, func(dns.MissedResponse) {})
}

func (tn *testNetwork) openTapWithMissedCallback(onResponse dns.ResponseFunc, onMissed func(dns.MissedResponse)) *Tap {
	tn.Helper()
	var tap *Tap
	var err error
	kithtest.InNamespace(tn, tn.node, func() {
		tap, err = Open(slog.New(slog.NewTextHandler(os.Stderr, nil)), onResponse, onMissed)
	})
	if err != nil && strings.Contains(err.Error(), "requires Linux 5.12") && kithtest.IsLinuxBefore(tn, 5, 12) {
		tn.Skipf("NOT CHECKED here: %v", err)
	}
	must(tn, err)
	tap.holdTimeout, tap.table.heartbeatTTL = time.Hour, time.Hour // avoid timeouts on a slow machine
	return tap
}

// runTap runs tap in the background until the test ends. The kernel captures responses only while the tap's heartbeat
// is fresh, so runTap renews the heartbeat before it returns.
func (tn *testNetwork) runTap(tap *Tap) {
	tn.Helper()
	must(tn, tap.table.renewHeartbeat())
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- tap.Run(ctx) }()
	tn.Cleanup(func() {
		cancel()
		if err := errors.Join(<-done, tap.Close()); err != nil {
			tn.Error(err)
		}
	})
}

// floodResponses sends each pod a response with the given number of addresses at every interval, until the test ends.
func floodResponses(pods []*testNetwork, server string, addresses int, every time.Duration) {
	l := pods[0]
	l.Helper()
	at := netip.AddrPortFrom(netip.MustParseAddr(server), dnsPort)
	var c *net.UDPConn
	kithtest.InNamespace(l, l.server, func() {
		var err error
		c, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
		must(l, err)
	})
	question := buildQuery(l)
	var to []netip.AddrPort
	for _, pod := range pods {
		_, err := pod.dial("udp", server).Write(question)
		must(l, err)
		_, from, err := c.ReadFromUDPAddrPort(make([]byte, 512))
		must(l, err)
		to = append(to, from)
	}
	b := buildResponse(l, question, addresses-1)
	end, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for tick := time.NewTicker(every); ; {
			select {
			case <-end:
				return
			case <-tick.C:
				for _, from := range to {
					_, _ = c.WriteToUDPAddrPort(b, from)
				}
			}
		}
	}()
	l.Cleanup(func() { close(end); <-done; c.Close() })
}

// TestFloodDoesNotStarveOtherPods floods one or sixteen pods with responses that are slow to process. It checks that
// every response to another pod is still inspected and delivered.
func TestFloodDoesNotStarveOtherPods(t *testing.T) {
	for name, c := range map[string]struct {
		pods, addresses int
		interval        time.Duration
	}{
		"3,500 addresses, 100 a second": {1, 3500, 10 * time.Millisecond},
		"70 addresses, 5,000 a second":  {1, 70, 200 * time.Microsecond},
		"sixteen flooded pods":          {16, 70, 5 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			l, neighbour := newTwoPodNetwork(t)
			var mu sync.Mutex
			inspected := map[netip.Addr]int{}
			busy := make(chan dns.MissedResponse, 1)
			tap := l.openTapWithMissedCallback(func(_ context.Context, pod netip.Addr, records []dns.Record) {
				mu.Lock()
				inspected[pod]++
				mu.Unlock()
				// simulate the time to write the set elements
				time.Sleep(time.Duration(len(records)) * 100 * time.Microsecond)
			}, func(missed dns.MissedResponse) {
				select {
				case busy <- missed:
				default: // the test needs only the first notification
				}
			})
			l.runTap(tap)
			all, flooded := bothPodsFilter(), []*testNetwork{l}
			for i := 1; i < c.pods; i++ {
				next := &testNetwork{t, l.node, kithtest.NewNamespace(t), l.server}
				own := []string{fmt.Sprintf("10.244.1.%d", 100+i), fmt.Sprintf("fd00:1::%d", 100+i)}
				next.connectToNode(next.pod, fmt.Sprintf("kith-00000001%02d", i), own, byte(100+i))
				all.Pods, flooded = append(all.Pods, mustParseAddrs(own...)...), append(flooded, next)
			}
			must(t, tap.SetFilter(all))
			l.serveDNS(serverAddresses[0], 0)
			floodResponses(flooded, serverAddresses[1], c.addresses, c.interval)
			kithtest.InNamespace(t, l.pod, func() { // wait until the flood reaches the pod
				s, err := net.ListenPacket("ip6:udp", podAddresses[1])
				must(t, err)
				defer s.Close()
				for range 50 {
					must(t, s.SetReadDeadline(time.Now().Add(time.Minute)))
					_, _, err := s.ReadFrom(make([]byte, 1<<16))
					must(t, err)
				}
			})
			for range 40 {
				neighbour.resolveOnce(serverAddresses[0])
			}
			mu.Lock()
			defer mu.Unlock()
			if n := inspected[netip.MustParseAddr(secondPodAddresses[0])]; n != 40 {
				t.Errorf("inspected %d responses to the second pod, want 40", n)
			}
			first := netip.MustParseAddr(podAddresses[1])
			if c.addresses < 100 {
				select {
				case missed := <-busy:
					if !missed.RateLimited || c.pods == 1 && missed.Pod != first {
						t.Errorf("got notification %+v, want a rate limit for a flooded pod", missed)
					}
				case <-time.After(20 * time.Second):
					t.Error("got no rate limit notification")
				}
			} else if inspected[first] > 0 {
				t.Errorf("inspected %d responses with %d addresses, want none because they are too large", inspected[first], c.addresses)
			}
		})
	}
}

// TestOnlyTrustedServersAreInspected checks that UDP and TCP responses from an untrusted server are delivered without
// inspection, unless AnyServer is set.
func TestOnlyTrustedServersAreInspected(t *testing.T) {
	l, _ := newTwoPodNetwork(t)
	calls := make(chan inspectedResponse, 100)
	unheard := make(chan dns.MissedResponse, 100)
	tap := l.openTapWithMissedCallback(func(_ context.Context, pod netip.Addr, records []dns.Record) {
		calls <- inspectedResponse{pod, records}
	}, func(missed dns.MissedResponse) { unheard <- missed })
	l.runTap(tap)
	l.serveDNS(untrustedServer, 0)
	l.serveDNS(serverAddresses[0], 0)
	must(t, tap.SetFilter(bothPodsFilter()))
	l.resolveOnce(untrustedServer)
	if want, got := (dns.MissedResponse{Server: netip.MustParseAddr(untrustedServer), Pod: netip.MustParseAddr(podAddresses[0])}), receive(t, unheard); got != want {
		t.Errorf("got notification %+v, want %+v", got, want)
	}
	if _, err := io.ReadFull(l.dial("tcp", untrustedServer), make([]byte, 40)); err != nil {
		t.Errorf("over TCP: %v", err)
	}
	l.resolveOnce(serverAddresses[0])
	receive(t, calls)
	if len(calls) > 0 {
		t.Errorf("inspected %v from an untrusted server", <-calls)
	}
	anyServer := bothPodsFilter()
	anyServer.AnyServer = true
	must(t, tap.SetFilter(anyServer))
	l.resolveOnce(untrustedServer)
	receive(t, calls)
}

// TestUntrustedTCPStreamIsNotCaptured checks that a large download from port 53 of an untrusted host completes while
// the tap's callback is blocked, and that none of its packets is copied to the tap.
func TestUntrustedTCPStreamIsNotCaptured(t *testing.T) {
	l, _ := newTwoPodNetwork(t)
	tap := l.openTap(func(ctx context.Context, _ netip.Addr, _ []dns.Record) { <-ctx.Done() })
	l.runTap(tap)
	l.serveDNS(serverAddresses[0], 0)
	must(t, tap.SetFilter(bothPodsFilter()))
	var s net.Listener
	kithtest.InNamespace(t, l.server, func() {
		var err error
		s, err = net.Listen("tcp", untrustedServer+":53")
		must(t, err)
	})
	defer s.Close()
	const size = 32 << 20
	go func() {
		c, err := s.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		_, _ = c.Write(make([]byte, size))
	}()
	c := l.dial("tcp", untrustedServer)
	must(t, c.SetReadDeadline(time.Now().Add(time.Minute)))
	if n, err := io.Copy(io.Discard, c); n != size || err != nil {
		t.Errorf("got %d bytes and error %v, want %d", n, err, size)
	}
	if tap.queue.take() != nil {
		t.Error("a part of the stream was copied")
	}
}

// TestHeldResponsesAreAlwaysReleased checks that a response that the tap is delaying for inspection is forwarded when
// the inspection times out or the tap is closed. It also checks that the kernel stops delaying responses once the tap's
// heartbeat expires.
func TestHeldResponsesAreAlwaysReleased(t *testing.T) {
	stuck := func(ctx context.Context, _ netip.Addr, _ []dns.Record) { <-ctx.Done() }
	t.Run("inspection never finishes", func(t *testing.T) {
		l := newTestNetwork(t)
		l.serveDNS(serverAddresses[0], 0)
		tap := l.openTap(stuck)
		tap.holdTimeout = maxHoldTime
		l.runTap(tap)
		must(t, tap.SetFilter(singlePodFilter()))
		if l.resolveOnce(serverAddresses[0]); !t.Failed() {
			l.resolveOnce(serverAddresses[0])
		}
	})
	t.Run("the tap is closed", func(t *testing.T) {
		l := newTestNetwork(t)
		l.serveDNS(serverAddresses[0], 0)
		tap := l.openTap(stuck)
		must(t, tap.SetFilter(singlePodFilter()))
		must(t, tap.table.renewHeartbeat())
		c := l.dial("udp", serverAddresses[0])
		_, err := c.Write(buildQuery(t))
		must(t, err)
		for tap.queue.take() == nil { // read until the held response is in the queue
			responses, err := tap.heldSocket.read(t.Context(), time.Now().Add(time.Minute))
			must(t, err)
			tap.enqueue(responses)
		}
		_, err = c.Write(buildQuery(t))
		must(t, err)
		responses, err := tap.heldSocket.read(t.Context(), time.Now().Add(time.Minute))
		must(t, err)
		tap.enqueue(responses)
		must(t, tap.Close())
		if _, err := readWithTimeout(t, c, 20*time.Second); err != nil {
			t.Errorf("Close lost the held response: %v", err)
		}
	})
	t.Run("the tap stops reading", func(t *testing.T) {
		l := newTestNetwork(t)
		l.serveDNS(serverAddresses[0], 0)
		tap := l.openTap(stuck)
		tap.table.heartbeatTTL = heartbeatTimeout
		defer tap.Close()
		must(t, tap.SetFilter(singlePodFilter()))
		// the heartbeat has never been set, so the kernel must not hold this response
		if l.resolveOnce(serverAddresses[0]); t.Failed() {
			return
		}
		must(t, tap.table.renewHeartbeat())
		c := l.dial("udp", serverAddresses[0])
		for end := time.Now().Add(time.Minute); ; {
			_, err := c.Write(buildQuery(t))
			must(t, err)
			if _, err := readWithTimeout(t, c, 300*time.Millisecond); err == nil {
				break
			}
			if time.Now().After(end) {
				t.Fatal("responses are still held a minute after the last heartbeat")
			}
		}
	})
}

// TestNftToolCanPrintTapTable checks that "nft list table" shows the table's sets and rules.
func TestNftToolCanPrintTapTable(t *testing.T) {
	l := newTestNetwork(t)
	tap := l.openTap(nil)
	defer tap.Close()
	filter := bothPodsFilter()
	filter.Namespaces = map[netip.Addr]string{filter.Pods[0]: "0-shop"}
	must(t, tap.SetFilter(filter))
	must(t, tap.table.renewHeartbeat())
	kithtest.InNamespace(t, l.node, func() {
		out, err := exec.Command("nft", "list", "table", "inet", tableName).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		for _, want := range []string{
			"elements = { 10.244.1.5, 10.244.1.6 }", "elements = { fd00:96::10 }", "log group 7953 drop", "log prefix \"stranger\" group 7954 snaplen 60",
			"update @paced { oif limit rate over 100/second burst 200 packets }", "ct state untracked", "ip saddr 169.254.0.0/16 goto heard",
			"10.244.1.5 : jump namespace_0-shop", "limit rate over 500/second burst 1000 packets goto busy",
		} {
			if !strings.Contains(string(out), want) {
				t.Errorf("nft does not print %q:\n%s", want, out)
			}
		}
	})
}

// TestEmptyResponsesBypassInspection checks that NXDOMAIN responses and responses without records are delivered without
// passing through the tap.
func TestEmptyResponsesBypassInspection(t *testing.T) {
	l := newTestNetwork(t)
	at := netip.AddrPortFrom(netip.MustParseAddr(serverAddresses[0]), dnsPort)
	tap := l.openTap(func(context.Context, netip.Addr, []dns.Record) { t.Error("an empty response was inspected") })
	defer tap.Close() // the tap never runs, so a held response would never be released
	must(t, tap.SetFilter(singlePodFilter()))
	must(t, tap.table.renewHeartbeat())
	kithtest.InNamespace(t, l.server, func() {
		c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
		must(t, err)
		t.Cleanup(func() { c.Close() })
		go func() {
			for _, code := range []dnsmessage.RCode{dnsmessage.RCodeNameError, dnsmessage.RCodeSuccess} {
				b := make([]byte, 512)
				n, from, err := c.ReadFromUDPAddrPort(b)
				if err != nil {
					return
				}
				var m dnsmessage.Message
				must(t, m.Unpack(b[:n]))
				m.Response, m.RCode = true, code
				// include an address, so that the response bypasses the tap because of its response code alone
				if code == dnsmessage.RCodeNameError {
					must(t, m.Unpack(buildResponse(t, b[:n], 0)))
					m.RCode = code
				}
				out, err := m.Pack()
				must(t, err)
				_, _ = c.WriteToUDPAddrPort(out, from)
			}
		}()
	})
	if l.resolveOnce(serverAddresses[0]); !t.Failed() {
		l.resolveOnce(serverAddresses[0])
	}
}
