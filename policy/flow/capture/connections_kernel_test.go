//go:build kernel

package capture

import (
	"context"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/flow"
)

// TestOnlyLastingFloodOfConnectionsIsSampled checks that a burst of connections is reported in full, and a lasting
// flood only as a sample with gaps. Before and after the flood, start and end events must arrive as usual.
func TestOnlyLastingFloodOfConnectionsIsSampled(t *testing.T) {
	ns := newConntrackNamespace(t)
	var started, ended, gaps atomic.Int64
	ctx, cancel := context.WithCancel(t.Context())
	over := make(chan error)
	go kithtest.InNamespace(t, ns, func() {
		over <- new(ConnectionReader).Watch(ctx, func(all []flow.ConntrackEvent, missed uint64) {
			gaps.Add(int64(missed))
			for _, e := range all {
				if e.FinalStats != nil {
					ended.Add(1)
				} else {
					started.Add(1)
				}
			}
		})
	})
	connects := func(n int) {
		kithtest.InNamespace(t, ns, func() {
			for range n {
				sendLoopbackUDP(t)
			}
		})
	}
	flush := func() {
		kithtest.InNamespace(t, ns, func() {
			if err := netlink.ConntrackTableFlush(netlink.ConntrackTable); err != nil {
				t.Fatal(err)
			}
		})
	}
	kithtest.Eventually(t, "a start event is received", func() bool { connects(1); return started.Load() > 0 })
	if gaps.Load() > 0 {
		t.Error("got gaps at a low connection rate, want none")
	}
	// Flush after each part of the burst, because a source port that is used again creates no conntrack entry.
	for range 10 {
		connects(500)
		flush()
	}
	kithtest.Eventually(t, "most events of the burst are received", func() bool { return started.Load() > 4500 || gaps.Load() > 0 })
	if gaps.Load() > 0 {
		t.Error("got gaps for a burst of 5,000 connections, want none")
	}
	made, before := int64(0), started.Load()
	kithtest.Eventually(t, "a flood causes sampling gaps", func() bool {
		flush()
		connects(20 * samplingThreshold)
		made += 20 * samplingThreshold
		return gaps.Load() > 3
	})
	if received := started.Load() - before; received < samplingThreshold || received > made-samplingThreshold {
		t.Errorf("got %d events for a flood of %d connections, want a sample", received, made)
	}
	flush()
	kithtest.Eventually(t, "an end event is received after the flood", func() bool {
		was := ended.Load()
		connects(1)
		flush()
		return ended.Load() > was
	})
	cancel()
	if err := <-over; err != nil {
		t.Error(err)
	}
}

func TestAllConnectionsReportsALastingFloodInFull(t *testing.T) {
	ns := newConntrackNamespace(t)
	var started, gaps atomic.Int64
	ctx, cancel := context.WithCancel(t.Context())
	over := make(chan error)
	go kithtest.InNamespace(t, ns, func() {
		over <- (&ConnectionReader{NeverSample: true}).Watch(ctx, func(all []flow.ConntrackEvent, missed uint64) {
			gaps.Add(int64(missed))
			for _, e := range all {
				if e.FinalStats == nil && e.Destination.Addr().As4()[1] == 1 {
					started.Add(1)
				}
			}
		})
	})
	var c *net.UDPConn
	kithtest.InNamespace(t, ns, func() {
		var err error
		if c, err = net.ListenUDP("udp4", nil); err != nil {
			t.Fatal(err)
		}
	})
	defer c.Close()
	sent := 0
	send := func(n int) {
		for range n {
			sent++
			_, _ = c.WriteToUDPAddrPort([]byte("x"), netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 1, byte(sent >> 8), byte(sent)}), 9))
		}
	}
	kithtest.Eventually(t, "a start event is received", func() bool { send(1); return started.Load() > 0 })
	// Each part must arrive before the next is sent, so that a slow reader cannot overflow the socket.
	for want := started.Load(); want < 2*maxBurst && gaps.Load() == 0; {
		send(20 * samplingThreshold)
		want += 20 * samplingThreshold
		kithtest.Eventually(t, "every event is received", func() bool { return started.Load() >= want || gaps.Load() > 0 })
	}
	if cancel(); <-over != nil || gaps.Load() > 0 {
		t.Errorf("got an error or %d gaps, want neither", gaps.Load())
	}
}

// The reader is held in its delay until the whole burst is in the socket. Each connection is a start and an end.
func TestDelayedReadLosesNothingOfTheLargestUnsampledBurst(t *testing.T) {
	ns := newConntrackNamespace(t)
	var events, delayed, gaps atomic.Int64
	var mayDelay atomic.Bool
	asked, resume := make(chan struct{}), make(chan struct{})
	r := &ConnectionReader{MayDelay: func() bool {
		if !mayDelay.CompareAndSwap(true, false) {
			return false
		}
		close(asked)
		<-resume
		return true
	}}
	ctx, cancel := context.WithCancel(t.Context())
	over := make(chan error)
	go kithtest.InNamespace(t, ns, func() {
		over <- r.Watch(ctx, func(all []flow.ConntrackEvent, missed uint64) {
			gaps.Add(int64(missed))
			for _, e := range all {
				if e.Destination.Addr().As4()[1] == 1 {
					events.Add(1)
				}
				if e.Delayed {
					delayed.Add(1)
				}
			}
		})
	})
	mayDelay.Store(true)
	kithtest.InNamespace(t, ns, func() {
		kithtest.Eventually(t, "the reader starts a delay", func() bool {
			sendLoopbackUDP(t)
			select {
			case <-asked:
				return true
			default:
				return false
			}
		})
		c, err := net.ListenUDP("udp4", nil)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		for i := range maxBurst {
			_, _ = c.WriteToUDPAddrPort([]byte("x"), netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 1, byte(i >> 8), byte(i)}), 9))
		}
		if err := netlink.ConntrackTableFlush(netlink.ConntrackTable); err != nil {
			t.Fatal(err)
		}
	})
	close(resume)
	if r.Drain(ctx, time.Hour); delayed.Load() != maxEventsPerRead {
		t.Errorf("got %d delayed events when Drain returned, want %d", delayed.Load(), maxEventsPerRead)
	}
	kithtest.Eventually(t, "every event is received", func() bool { return events.Load() == 2*maxBurst || gaps.Load() > 0 })
	if cancel(); <-over != nil || gaps.Load() > 0 {
		t.Errorf("got an error or %d gaps, want neither", gaps.Load())
	}
}

// newConntrackNamespace returns a network namespace in which conntrack tracks loopback connections.
func newConntrackNamespace(t testing.TB) netns.NsHandle {
	t.Helper()
	ns := kithtest.NewNamespace(t)
	kithtest.InNamespace(t, ns, func() {
		tracks := exec.Command("nft", "-f", "-")
		tracks.Stdin = strings.NewReader("table inet t { chain c { type filter hook output priority 0; ct state new accept; }; }")
		if out, err := tracks.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		lo, err := netlink.LinkByName("lo")
		if err == nil {
			err = netlink.LinkSetUp(lo)
		}
		if err != nil {
			t.Fatal(err)
		}
	})
	return ns
}

// sendLoopbackUDP creates a conntrack entry by sending a datagram to a closed loopback port.
func sendLoopbackUDP(t testing.TB) {
	t.Helper()
	c, err := net.Dial("udp", "127.0.0.1:9")
	if err != nil {
		t.Fatal(err)
	}
	_, _ = c.Write([]byte("x"))
	_ = c.Close()
}
