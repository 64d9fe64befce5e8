//go:build kernel

package wireguard_test

import (
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/wireguard"
)

// handOver starts a standby wireguard-go process, sends signal to the active process, and waits for the active process
// to exit. It returns the time at which it sent the signal.
func (n *testNode) handOver(signal syscall.Signal) (signaled time.Time) {
	tb, active := n.network.tb, n.process
	tb.Helper()
	n.startWireGuardGo()
	for end := time.Now().Add(testTimeout); !n.hasStandby(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			tb.Fatal("the standby did not connect")
		}
	}
	signaled = time.Now()
	if err := active.Process.Signal(signal); err != nil {
		tb.Fatal(err)
	}
	active.Wait()
	return signaled
}

// hasStandby reports whether the handover socket of each device has an accepted connection.
func (n *testNode) hasStandby() bool {
	var table []byte
	n.do(func() { table, _ = os.ReadFile("/proc/thread-self/net/unix") })
	accepted := 0
	for line := range strings.Lines(string(table)) {
		if f := strings.Fields(line); len(f) == 8 && f[5] == "03" && f[6] != "0" && strings.Contains(f[7], "/handover/") {
			accepted++
		}
	}
	return accepted == len(n.devices)
}

func newHandoverPair(tb testing.TB) (a, b *testNode) {
	l := newTestNetwork(tb, 1500)
	l.requireMode(wireguard.Userspace)
	a, b = l.addNode(overlay.IPv4), l.addNode(overlay.IPv4)
	path := overlay.Path{PresharedKeys: [2]overlay.PresharedKey{{1}, {2}}}
	a.paths[b.object.Name], b.paths[a.object.Name] = path, path
	b.startEchoServers()
	l.reconcile()
	mustReach(tb, a, podAddr(b.object.PodCIDRs[0]))
	return a, b
}

// TestStandbyWireGuardGoTakesOverTunnel checks that a standby wireguard-go keeps the tunnel up, without an agent, when
// the active process is terminated. If the active process crashes instead, the agent must be able to configure the
// standby.
func TestStandbyWireGuardGoTakesOverTunnel(t *testing.T) {
	a, b := newHandoverPair(t)
	for range 2 {
		time.Sleep(100 * time.Millisecond) // WireGuard ignores a handshake that follows another within 20 ms.
		b.handOver(syscall.SIGTERM)
		mustReach(t, a, podAddr(b.object.PodCIDRs[0]))
		b.awaitDevices()
		if plan := b.plan(); !plan.Empty() {
			t.Fatalf("the handover lost configuration:\n%s", plan)
		}
	}
	b.handOver(syscall.SIGKILL)
	b.reconcile()
	mustReach(t, a, podAddr(b.object.PodCIDRs[0]))
}

// BenchmarkHandover measures the time from SIGTERM to the first round trip through the standby.
func BenchmarkHandover(b *testing.B) {
	client, server := newHandoverPair(b)
	var gaps []time.Duration
	for b.Loop() {
		time.Sleep(100 * time.Millisecond)
		conn, err := client.dialEcho(podAddr(server.object.PodCIDRs[0]))
		if err != nil {
			b.Fatal(err)
		}
		signaled := server.handOver(syscall.SIGTERM)
		for !echoRoundTrip(conn, 5*time.Millisecond) {
			if time.Since(signaled) > testTimeout {
				b.Fatal("the standby does not carry traffic")
			}
		}
		gaps = append(gaps, time.Since(signaled))
		conn.Close()
	}
	slices.Sort(gaps)
	b.ReportMetric(float64(gaps[len(gaps)/2].Milliseconds()), "median-ms")
	b.ReportMetric(float64(gaps[len(gaps)-1].Milliseconds()), "max-ms")
}
