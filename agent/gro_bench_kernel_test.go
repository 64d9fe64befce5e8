//go:build kernel

package agent

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy/compile"
)

// BenchmarkGROTimeout measures a TCP stream between two nodes with and without the GRO timeout, on links of several
// speeds. It needs kernel WireGuard and netem, so run it with e2e/cmd/instructions.
//
// The timer may expire while the CPU is idle, which no process pays for. The cost is therefore the whole machine's busy
// time.
func BenchmarkGROTimeout(b *testing.B) {
	if wireGuardMode(b) != wireguard.Kernel {
		b.Skip("NOT MEASURED: the timeout applies only to kernel WireGuard")
	}
	for _, megabits := range []uint64{0, 100, 20} {
		b.Run(fmt.Sprint("Mbps=", megabits), func(b *testing.B) {
			l := newCrossNodeLab(b, 0)
			l.enforceWithDefaults(l.isolatedPods(), tunnelUnderlayMTU, func(*compile.Network) {})
			if megabits > 0 {
				l.limitLink(megabits)
			}
			samples := map[string][]float64{}
			for b.Loop() {
				for name, timeout := range map[string]time.Duration{"off": 0, "on": wireguard.GROTimeout} {
					l.setGROTimeout(timeout)
					for unit, value := range l.measureStream() {
						samples[unit+"-"+name] = append(samples[unit+"-"+name], value)
					}
				}
			}
			b.ReportMetric(0, "ns/op")
			for unit, values := range samples {
				b.ReportMetric(medianValue(values), unit)
			}
		})
	}
}

// limitLink limits the rate from the client's node, with a queue of 100 packets.
func (l crossNodeLab) limitLink(megabits uint64) {
	mustDo(l, "limit the link", l.client.do(func() error {
		link, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		root := netlink.QdiscAttrs{LinkIndex: link.Attrs().Index, Parent: netlink.HANDLE_ROOT}
		return netlink.QdiscAdd(netlink.NewNetem(root, netlink.NetemQdiscAttrs{Rate64: megabits * 1e6 / 8, Limit: 100}))
	}))
}

// measureStream returns the cost and rate of a stream, and the latency of requests beside a second one, by unit.
func (l crossNodeLab) measureStream() map[string]float64 {
	const chunks = 400
	start, idleBefore := time.Now(), idleTime(l)
	mustDo(l, "stream", <-l.startStream(chunks))
	elapsed := time.Since(start)
	busy := elapsed - (idleTime(l) - idleBefore)

	client, server := l.connectPods()
	defer client.Close()
	go io.Copy(server, server)
	var latencies []float64
	done, message := l.startStream(chunks/2), make([]byte, 1)
	for ; len(done) == 0; time.Sleep(time.Millisecond) {
		sent := time.Now()
		_, writeErr := client.Write(message)
		_, readErr := client.Read(message)
		mustDo(l, "request", errors.Join(writeErr, readErr))
		latencies = append(latencies, time.Since(sent).Seconds()*1000)
	}
	mustDo(l, "stream", <-done)
	slices.Sort(latencies)
	return map[string]float64{
		"ns/byte": float64(busy) / (chunks * chunkSize), "Mbps": chunks * chunkSize * 8 / elapsed.Seconds() / 1e6,
		"median-ms": medianValue(latencies), "p90-ms": latencies[len(latencies)*9/10],
	}
}

// startStream sends chunks from the client to the server. The channel receives when the server has read them.
func (l crossNodeLab) startStream(chunks int) <-chan error {
	client, server := l.connectPods()
	done := make(chan error, 1)
	go func() {
		defer client.Close()
		chunk := make([]byte, chunkSize)
		for range chunks {
			client.Write(chunk) // the server reports missing data
		}
	}()
	go func() {
		var err error
		chunk := make([]byte, chunkSize)
		for i := 0; i < chunks && err == nil; i++ {
			_, err = io.ReadFull(server, chunk)
		}
		done <- err
	}()
	return done
}

// connectPods returns both ends of a new TCP connection. The server's end closes with the benchmark.
func (l crossNodeLab) connectPods() (client, server net.Conn) {
	address := netip.AddrPortFrom(l.server.attachment.Addresses[l.family], loadPort).String()
	var listener net.Listener
	mustDo(l, "listen", l.server.pod.do(func() (err error) {
		listener, err = net.Listen("tcp", address)
		return err
	}))
	defer listener.Close()
	mustDo(l, "connect", l.client.pod.do(func() (err error) {
		client, err = net.DialTimeout("tcp", address, tunnelTimeout)
		return err
	}))
	server, err := listener.Accept()
	mustDo(l, "accept", err)
	l.Cleanup(func() { server.Close() })
	return client, server
}

// idleTime returns how long the machine's CPUs have been idle, to within 10 ms.
func idleTime(t testing.TB) time.Duration {
	text, err := os.ReadFile("/proc/uptime")
	mustDo(t, "read the idle time", err)
	var up, idle float64
	_, err = fmt.Sscan(string(text), &up, &idle)
	mustDo(t, "parse the idle time", err)
	return time.Duration(idle * float64(time.Second))
}
