//go:build kernel

package agent

import (
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/veth"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
)

// addEntries creates established conntrack entries from 200 pods of the far node to a server on the near node.
func (l resetLab) addEntries(server netip.Addr, count int) {
	mustDo(l, "create conntrack entries", l.near.do(func() error {
		handle, err := netlink.NewHandle(unix.NETLINK_NETFILTER)
		if err != nil {
			return err
		}
		defer handle.Close()
		for i := 0; i < count && err == nil; i++ {
			client, port := benchClient(i%benchClients).AsSlice(), uint16(1024+i/benchClients)
			err = handle.ConntrackCreate(netlink.ConntrackTable, unix.AF_INET, &netlink.ConntrackFlow{
				FamilyType: unix.AF_INET, TimeOut: 3600, ProtoInfo: &netlink.ProtoInfoTCP{State: nl.TCP_CONNTRACK_ESTABLISHED},
				Forward: netlink.IPTuple{Protocol: unix.IPPROTO_TCP, SrcIP: client, SrcPort: port, DstIP: server.AsSlice(), DstPort: echoPort},
				Reverse: netlink.IPTuple{Protocol: unix.IPPROTO_TCP, SrcIP: server.AsSlice(), SrcPort: echoPort, DstIP: client, DstPort: port},
			})
		}
		return err
	}))
}

const benchClients = 200

func benchClient(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 244, 2, byte(10 + i)}) }

// compareWithoutResets takes pairs of samples with and without resets, and reports the median of their ratios.
func (l resetLab) compareWithoutResets(b *testing.B, pairs int, sample func() time.Duration) {
	var ratios []float64
	var baseline time.Duration
	for b.Loop() {
		for i := range pairs {
			costs := map[bool]time.Duration{}
			for _, isOff := range []bool{i%2 == 0, i%2 != 0} {
				l.near.isOff.Store(isOff)
				runtime.GC()
				costs[isOff] = sample()
			}
			ratios = append(ratios, float64(costs[false])/float64(costs[true]))
			baseline += costs[true]
		}
	}
	slices.Sort(ratios)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(ratios[len(ratios)/2], "ratio")
	b.ReportMetric(baseline.Seconds()*1000/float64(len(ratios)), "baseline-ms")
}

// BenchmarkResetOverhead compares a node that resets connections with one that does not. The node has 100,000 conntrack
// entries of a pod that a policy selects.
func BenchmarkResetOverhead(b *testing.B) {
	l := newResetLab(b)
	l.change(l.near, func(c *compile.Compiler) {
		for i := range benchClients {
			c.PutPod(tunnelPod(fmt.Sprint("client", i), "client", benchClient(i)))
		}
	})
	l.allowOnly(l.near, echoPort)
	l.addEntries(l.near.attachment.Addresses[0], 100_000)
	time.Sleep(2 * time.Second) // for the scan that the policy causes
	b.Run("RolloutCPU", func(b *testing.B) { l.compareWithoutResets(b, 15, l.rollOutRemotePods) })
	b.Run("PolicyEdit", func(b *testing.B) { l.compareWithoutResets(b, 9, l.editPolicy) })
	b.Run("DEL", func(b *testing.B) { l.compareWithoutResets(b, 41, l.deleteConnectedPod) })
}

func ownCPUTime() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &now)
	return time.Duration(now.Nano())
}

// rollOutRemotePods starts and deletes pods that the policy admits, and returns the CPU time for each. It lasts longer
// than the delay of a scan.
func (l resetLab) rollOutRemotePods() time.Duration {
	const pods = 40
	start := ownCPUTime()
	for i := range pods {
		pod := tunnelPod(fmt.Sprint("rolled", time.Now().UnixNano()), "rolled", benchClient(benchClients+i))
		pod.Node = l.far.apiNode.Name
		released := identity.Announcement{Node: pod.Node, Addresses: pod.Addresses, Sequence: uint64(time.Now().UnixNano()), Expires: time.Now().Add(time.Minute)}
		l.change(l.near, func(c *compile.Compiler) { c.PutPod(pod) })
		l.change(l.near, func(c *compile.Compiler) { c.PutAnnouncement(released) })
		l.change(l.near, func(c *compile.Compiler) { c.DeletePod(pod.Key()) })
		time.Sleep(30 * time.Millisecond)
	}
	return (ownCPUTime() - start) / pods
}

// editPolicy returns the mean time until an edit is in the kernel. Some of its edits overlap the scan of an earlier one.
func (l resetLab) editPolicy() (total time.Duration) {
	const edits = 20
	for i := range uint16(edits) {
		p := policyForPort("edited", 1+i)
		start := time.Now()
		l.change(l.near, func(c *compile.Compiler) { c.PutPolicy(p) })
		total += time.Since(start)
		time.Sleep(100 * time.Millisecond)
	}
	return total / edits
}

// deleteConnectedPod returns the duration of the DEL of a pod with 100 open connections.
func (l resetLab) deleteConnectedPod() time.Duration {
	pod := cni.NewAttachment(cni.Request{
		Key: cni.Key{ContainerID: "deleted", IfName: "eth0"}, Netns: newTestNetns(l.TB).path, Pod: cni.Pod{Namespace: tunnelPodNamespace, Name: "deleted"},
	}, l.near.attachment.MTU)
	pod.Addresses = []netip.Addr{l.near.attachment.Addresses[0].Next()}
	mustDo(l, "attach a pod", l.near.do(func() error { return veth.New("/proc/sys").Create(l.Context(), pod, func() error { return nil }) }))
	l.change(l.near, func(c *compile.Compiler) {
		c.PutPod(tunnelPod("deleted", "deleted"))
		c.PutAttachment(enforce.ConvertAttachment(pod))
	})
	l.addEntries(pod.Addresses[0], 100)
	start := time.Now()
	l.detach(pod)
	return time.Since(start)
}

// BenchmarkResetTenThousandConnections measures the time from a pod's DEL until its peer on another node has lost all
// connections, and the growth of both nodes' heaps.
func BenchmarkResetTenThousandConnections(b *testing.B) {
	liveHeap := func() float64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return float64(stats.HeapAlloc) / (1 << 20)
	}
	for b.Loop() {
		b.StopTimer()
		l := newResetLab(b)
		listener := l.listenTCP(l.far.pod, netip.AddrPortFrom(l.far.attachment.Addresses[0], echoPort))
		servers := make([]*net.TCPConn, 10_000)
		for i := range servers {
			var client *net.TCPConn
			client, servers[i] = l.connectTo(l.near.pod, listener)
			l.closeSilently(client)
		}
		before := liveHeap()
		b.StartTimer()
		l.detach(l.near.attachment)
		b.ReportMetric(liveHeap()-before, "queued-MiB")
		l.requireReset(servers...)
	}
}

// closeSilently frees a socket's file descriptor, and sends no segment.
func (l resetLab) closeSilently(conn *net.TCPConn) {
	raw, err := conn.SyscallConn()
	mustDo(l, "get the socket", err)
	mustDo(l, "use the socket", raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_REPAIR, 1) }))
	mustDo(l, "enter repair mode", err)
	conn.Close()
}
