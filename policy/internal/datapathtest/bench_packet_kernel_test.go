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

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/internal/nfttest"
)

// largeCluster returns the lab's cluster with additional remote pods, and policies that all select pod0. Each policy
// allows one app label to reach one port, and the last one allows pod1.
func (l *lab) largeCluster(pods, policies int) policy.Cluster {
	const kinds = 200
	c := l.cluster()
	c.Nodes[1].PodCIDRs = append(slices.Clone(c.Nodes[1].PodCIDRs), netip.MustParsePrefix("10.200.0.0/16"))
	for i := range pods {
		name := fmt.Sprintf("crowd%d", i)
		c.Pods = append(c.Pods, identity.Pod{
			Namespace: "even", Name: name, UID: name, Labels: map[string]string{"app": fmt.Sprintf("crowd%d", i%kinds)},
			Addresses: []netip.Addr{netip.AddrFrom4([4]byte{10, 200, byte(i >> 8), byte(i)})},
		})
	}
	for i := range policies {
		p := isolatingPolicy("pod0", policy.Ingress, allowPod(fmt.Sprintf("crowd%d", i%kinds), singlePort(identity.UDP, uint16(1000+i))))
		if i == policies-1 {
			p = isolatingPolicy("pod0", policy.Ingress, allowPod("pod1", singlePort(identity.UDP, 80)))
		}
		p.Name = fmt.Sprintf("policy%05d", i)
		c.Policies = append(c.Policies, p)
	}
	return c
}

// dialUDP opens a UDP connection to port 80 that stays open until the test ends.
func (l *lab) dialUDP(from, to endpoint) net.Conn {
	l.Helper()
	var conn net.Conn
	var err error
	kithtest.InNamespace(l, from.ns, func() { conn, err = dialFlow(l.newFlow(from, to, 0, identity.UDP, 80), longTimeout) })
	must(l, "dial", err)
	l.Cleanup(func() { conn.Close() })
	return conn
}

// cpuPerPacket sends a burst of packets and returns the sending thread's CPU time per packet. A veth delivers
// synchronously, so this time covers the whole path from the send call to the receiver's socket. CPU time is used
// because wall time would include other load on the machine.
func cpuPerPacket(b testing.TB, conn net.Conn) time.Duration {
	const burst = 1000
	marker := make([]byte, 64)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	start := threadCPUTime(b)
	for range burst {
		if _, err := conn.Write(marker); err != nil {
			b.Fatal(err)
		}
	}
	return (threadCPUTime(b) - start) / burst
}

func threadCPUTime(b testing.TB) time.Duration {
	var t unix.Timespec
	must(b, "read the thread's time", unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t))
	return time.Duration(t.Nano())
}

// BenchmarkPacket compares the per-packet cost of one flow under 10 and under 10,000 policies, measuring the two
// alternately.
func BenchmarkPacket(b *testing.B) {
	var few, many []time.Duration
	l10, l10000 := newLab(b), newLab(b)
	flows := make([]net.Conn, 2)
	for i, c := range []struct {
		lab      *lab
		policies int
	}{{l10, 10}, {l10000, 10000}} {
		c.lab.fastPathOff = true
		c.lab.startEchoServers()
		c.lab.enforce(c.lab.largeCluster(500, c.policies), c.lab.attachments())
		flows[i] = c.lab.dialUDP(c.lab.pods[1].endpoint, c.lab.pods[0].endpoint)
		if !echoSucceeds(flows[i], longTimeout) {
			b.Fatalf("the flow under %d policies does not pass", c.policies)
		}
	}
	for b.Loop() {
		few = append(few, cpuPerPacket(b, flows[0]))
		many = append(many, cpuPerPacket(b, flows[1]))
	}
	slices.Sort(few)
	slices.Sort(many)
	f, m := few[len(few)/2], many[len(many)/2]
	b.ReportMetric(float64(f), "ns/packet-10-policies")
	b.ReportMetric(float64(m), "ns/packet-10000-policies")
	b.ReportMetric(float64(m)/float64(f), "ratio")
}

// newLoadedLab returns a test network and a compiler, both loaded with the given numbers of pods and policies. The
// compiled rules are already in the kernel.
func newLoadedLab(b *testing.B, pods, policies int) (*lab, *compile.Compiler) {
	b.Helper()
	l := newLab(b)
	in := l.compilerInput(l.largeCluster(pods, policies))
	c := compile.NewCompiler()
	c.SetNetwork(in.Network)
	c.ReplaceNamespaces(in.Namespaces)
	c.ReplacePods(in.Pods)
	c.ReplacePolicies(in.Policies)
	c.ReplaceAttachments(in.Attachments)
	nfttest.MustRead(b, l.table)
	must(b, "load", l.table.Apply(b.Context(), c.Commit()))
	return l, c
}

// BenchmarkPod measures the time from the creation or deletion of a remote pod until the kernel has the change. Other
// pods already have the same labels, so each change is a single set element.
func BenchmarkPod(b *testing.B) {
	l, c := newLoadedLab(b, 10000, 1000)
	pod := identity.Pod{Namespace: "even", Name: "new", UID: "new", Labels: map[string]string{"app": "crowd7"}, Addresses: parseAddrs("10.200.255.1")}
	var elapsed []time.Duration
	for b.Loop() {
		for _, do := range []func(){func() { c.PutPod(pod) }, func() { c.DeletePod(pod.Key()) }} {
			start := time.Now()
			do()
			tx := c.Commit()
			if tx.Size() != 1 {
				b.Fatalf("got the transaction %s, want one element", tx)
			}
			must(b, "apply", l.table.Apply(b.Context(), tx))
			elapsed = append(elapsed, time.Since(start))
		}
	}
	nfttest.ReportPercentiles(b, elapsed)
}

// BenchmarkLocalPod measures attaching and detaching a local pod that shares its policies with another local replica.
func BenchmarkLocalPod(b *testing.B) {
	l, c := newLoadedLab(b, 10000, 1000)
	pod, replica := l.attachments()[2], l.cluster().Pods[2]
	replica.Labels = l.cluster().Pods[0].Labels
	c.PutPod(replica)
	must(b, "apply", l.table.Apply(b.Context(), c.Commit()))
	var elapsed, applied []time.Duration
	for b.Loop() {
		for _, do := range []func(){func() { c.DeleteAttachment(pod.Interface) }, func() { c.PutAttachment(pod) }} {
			start := time.Now()
			do()
			tx := c.Commit()
			compiled := time.Now()
			must(b, "apply", l.table.Apply(b.Context(), tx))
			elapsed, applied = append(elapsed, time.Since(start)), append(applied, time.Since(compiled))
		}
	}
	nfttest.ReportPercentiles(b, elapsed)
	slices.Sort(applied)
	b.ReportMetric(float64(applied[len(applied)/2])/1e3, "kernel-p50-µs")
}
