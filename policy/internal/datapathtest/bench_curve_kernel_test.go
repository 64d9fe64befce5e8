//go:build kernel

package datapathtest

import (
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
)

// BenchmarkPolicies measures the cost of a packet, a new connection and a pod start as the number of policies that
// select a pod grows.
func BenchmarkPolicies(b *testing.B) {
	for _, n := range []int{10, 100, 1000, 10_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) { benchmarkAtScale(b, 1000, n) })
	}
}

// BenchmarkPods measures the cost of a packet, a new connection and a pod start as the number of pods in the cluster
// grows.
func BenchmarkPods(b *testing.B) {
	for _, n := range []int{10, 100, 1000, 10_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) { benchmarkAtScale(b, n, 100) })
	}
}

func benchmarkAtScale(b *testing.B, pods, policies int) {
	l, c := newLoadedLab(b, pods, policies)
	l.startEchoServers()
	from, to := l.pods[1].endpoint, l.pods[0].endpoint
	flow := l.dialUDP(from, to)
	if !echoSucceeds(flow, longTimeout) {
		b.Fatalf("the flow under %d policies does not pass", policies)
	}
	pod, replica := l.attachments()[2], l.cluster().Pods[2]
	replica.Labels = l.cluster().Pods[0].Labels
	c.PutPod(replica)
	must(b, "apply", l.table.Apply(b.Context(), c.Commit()))
	var packet, connection, start []time.Duration
	for b.Loop() {
		packet, connection = append(packet, cpuPerPacket(b, flow)), append(connection, l.cpuPerConnection(from, to))
		c.DeleteAttachment(pod.Interface)
		must(b, "apply", l.table.Apply(b.Context(), c.Commit()))
		attachStart := time.Now()
		c.PutAttachment(pod)
		must(b, "apply", l.table.Apply(b.Context(), c.Commit()))
		start = append(start, time.Since(attachStart))
	}
	for unit, all := range map[string][]time.Duration{"µs/packet": packet, "µs/connection": connection, "µs/start": start} {
		slices.Sort(all)
		b.ReportMetric(float64(all[len(all)/2])/1e3, unit)
	}
}

// cpuPerConnection returns the CPU time for the first packet of a connection, including the creation of its socket.
func (l *lab) cpuPerConnection(from, to endpoint) time.Duration {
	const burst = 200
	target := net.UDPAddrFromAddrPort(netip.AddrPortFrom(to.addresses[0], 80))
	var elapsed time.Duration
	kithtest.InNamespace(l, from.ns, func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		start := threadCPUTime(l)
		for range burst {
			conn, err := net.DialUDP("udp", nil, target)
			must(l, "dial", err)
			_, err = conn.Write([]byte("new"))
			must(l, "send", err)
			conn.Close()
		}
		elapsed = (threadCPUTime(l) - start) / burst
	})
	return elapsed
}
