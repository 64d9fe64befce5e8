//go:build kernel

package hear

import (
	"context"
	"net"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/kithnet/kith/kithtest"
	"github.com/kithnet/kith/policy/flow"
)

// TestConnectionsSamplesBurstsAndRecovers checks that a burst of connections is sampled and reported as gaps, and that
// start and end events are complete at low rates, also after the burst.
func TestEndsAreHeardAgain(t *testing.T) {
	ns := tracked(t)
	var begun, ended, rests atomic.Int64
	ctx, cancel := context.WithCancel(t.Context())
	over := make(chan error)
	go kithtest.Inside(t, ns, func() {
		over <- Connections(ctx, func(all []flow.Event, missed uint64) {
			rests.Add(int64(missed))
			for _, e := range all {
				if e.Ending != nil {
					ended.Add(1)
				} else {
					begun.Add(1)
				}
			}
		})
	})
	connects := func(n int) {
		kithtest.Inside(t, ns, func() {
			for range n {
				connect(t)
			}
		})
	}
	forget := func() {
		kithtest.Inside(t, ns, func() {
			if err := netlink.ConntrackTableFlush(netlink.ConntrackTable); err != nil {
				t.Fatal(err)
			}
		})
	}
	kithtest.Eventually(t, "the beginning of a connection is heard", func() bool { connects(1); return begun.Load() > 0 })
	if rests.Load() > 0 {
		t.Error("of few connections some are missed")
	}
	made, before := int64(0), begun.Load()
	kithtest.Eventually(t, "a crowd is heard in part", func() bool {
		connects(20 * crowd)
		made += 20 * crowd
		return rests.Load() > 3
	})
	if heard := begun.Load() - before; heard < crowd || heard > made-crowd {
		t.Errorf("%d of a crowd of %d are heard", heard, made)
	}
	forget()
	kithtest.Eventually(t, "an end is heard after the crowd", func() bool {
		was := ended.Load()
		connects(1)
		forget()
		return ended.Load() > was
	})
	cancel()
	if err := <-over; err != nil {
		t.Error(err)
	}
}

// newConntrackNamespace returns a network namespace in which conntrack tracks loopback connections.
func tracked(t testing.TB) netns.NsHandle {
	t.Helper()
	ns := kithtest.NewNamespace(t)
	kithtest.Inside(t, ns, func() {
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
func connect(t testing.TB) {
	t.Helper()
	c, err := net.Dial("udp", "127.0.0.1:9")
	if err != nil {
		t.Fatal(err)
	}
	_, _ = c.Write([]byte("x"))
	_ = c.Close()
}
