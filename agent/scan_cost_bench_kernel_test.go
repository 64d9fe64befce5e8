//go:build kernel

package agent

import (
	"fmt"
	"net/netip"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/ruleset"
)

// cpuUntilIdle returns the CPU time that the whole process uses from the start of an action until it is idle again.
func cpuUntilIdle(action func()) time.Duration {
	// idlePeriod exceeds the delay of a scan, and the longest pause between two steps of the watcher.
	const idlePeriod, maxIdleCPU = 2500 * time.Millisecond, 15 * time.Millisecond
	start := ownCPUTime()
	action()
	for {
		before := ownCPUTime()
		time.Sleep(idlePeriod)
		if now := ownCPUTime(); now-before <= maxIdleCPU {
			return now - start
		}
	}
}

// scanLoad describes the connections between the near pod and distinct outside hosts, and the rule that allows them.
// The pod is the client if the rule has domains.
type scanLoad struct{ hosts, cidrs, domains int }

func distinctHost(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}) }

// newLoadedResetLab returns a lab whose near node knows 30 nodes, and has the load's policy and conntrack entries.
func newLoadedResetLab(b *testing.B, load scanLoad) resetLab {
	l := newResetLab(b)
	p := policyForPort("load", echoPort)
	rule := &(*p.Ingress)[0] // also the egress rule
	for i := range load.cidrs {
		cidr := netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 19, byte(i >> 4), byte(i << 4)}), 29)
		if i == load.cidrs-1 {
			cidr = netip.PrefixFrom(distinctHost(0), 16)
		}
		rule.Peers = append(rule.Peers, policy.Peer{Block: &policy.IPBlock{CIDR: cidr}})
	}
	var answers []policy.DNSAnswer
	for i := range load.domains {
		name := policy.Domain(fmt.Sprintf("d%d.example", i))
		rule.Peers, p.Ingress = append(rule.Peers, policy.Peer{Domains: []policy.Domain{name}}), nil
		for host := i; host < load.hosts; host += load.domains {
			answers = append(answers, policy.DNSAnswer{Pod: tunnelPod(l.near.apiNode.Name, "").Key(), Name: name, Address: distinctHost(host)})
		}
	}
	nodes := []overlay.Node{l.near.apiNode, l.far.apiNode}
	for i := len(nodes) + 1; i <= 30; i++ {
		nodes = append(nodes, overlay.Node{Name: fmt.Sprint("idle", i), PodCIDRs: kithtest.Prefixes(fmt.Sprintf("10.244.%d.0/24", i))})
	}
	l.change(l.near, func(c *compile.Compiler) {
		c.SetNetwork(compilerNetwork(l.near.apiNode.Name, nodes, nil))
		c.PutPod(tunnelPod("relabeled", "first", benchClient(0)))
		c.PutPolicy(p)
	})
	learned := map[ruleset.ElementChange]time.Duration{}
	l.change(l.near, func(c *compile.Compiler) {
		for _, e := range compiletest.AnswerElements(c, answers) {
			learned[e] = time.Hour
		}
	})
	mustDo(l, "add the DNS answers", l.near.table.SetWriter().AddWithTimeout(l.Context(), learned))
	cpuWithScan(func() {}) // the policy's scan finds an empty table
	l.addEntriesOfHosts(load)
	cpuUntilIdle(runtime.GC)
	return l
}

// cpuWithScan is cpuUntilIdle for an action that may cause a scan. It also waits for the pause after a long scan, which
// would hide the next one.
func cpuWithScan(action func()) time.Duration {
	const longScan, maxScanPause = 25 * time.Millisecond, 20 * time.Second
	used := cpuUntilIdle(action)
	if used > longScan {
		time.Sleep(maxScanPause)
	}
	return used
}

func (l resetLab) addEntriesOfHosts(load scanLoad) {
	mustDo(l, "create conntrack entries", l.near.do(func() error {
		handle, err := netlink.NewHandle(unix.NETLINK_NETFILTER)
		if err != nil {
			return err
		}
		defer handle.Close()
		for i := 0; i < load.hosts && err == nil; i++ {
			client, server := distinctHost(i).AsSlice(), l.near.attachment.Addresses[0].AsSlice()
			if load.domains > 0 {
				client, server = server, client
			}
			err = handle.ConntrackCreate(netlink.ConntrackTable, unix.AF_INET, &netlink.ConntrackFlow{
				FamilyType: unix.AF_INET, TimeOut: 3600, ProtoInfo: &netlink.ProtoInfoTCP{State: nl.TCP_CONNTRACK_ESTABLISHED},
				Forward: netlink.IPTuple{Protocol: unix.IPPROTO_TCP, SrcIP: client, SrcPort: 1024, DstIP: server, DstPort: echoPort},
				Reverse: netlink.IPTuple{Protocol: unix.IPPROTO_TCP, SrcIP: server, SrcPort: echoPort, DstIP: client, DstPort: 1024},
			})
		}
		return err
	}))
}

// BenchmarkResetIrrelevantLabel compares the CPU time for a label that no selector reads, with and without resets, on a
// node with 20,000 distinct clients.
func BenchmarkResetIrrelevantLabel(b *testing.B) {
	l := newLoadedResetLab(b, scanLoad{hosts: 20_000, cidrs: 1})
	version := 0
	l.compareWithoutResets(b, 5, func() time.Duration {
		version++
		pod := tunnelPod("relabeled", fmt.Sprint("version", version), benchClient(0))
		return cpuWithScan(func() { l.change(l.near, func(c *compile.Compiler) { c.PutPod(pod) }) })
	})
}

// BenchmarkResetScan measures the CPU time for a new policy, after which the node evaluates all of its connections.
func BenchmarkResetScan(b *testing.B) {
	for _, load := range []scanLoad{{hosts: 20_000, cidrs: 1}, {hosts: 20_000, cidrs: 2000}, {hosts: 1000, domains: 30}} {
		b.Run(fmt.Sprintf("hosts=%d/cidrs=%d/domains=%d", load.hosts, load.cidrs, load.domains), func(b *testing.B) {
			l := newLoadedResetLab(b, load)
			var total time.Duration
			for port := uint16(1); b.Loop(); port++ {
				runtime.GC()
				total += cpuWithScan(func() { l.allowOnly(l.near, port) })
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(total.Seconds()*1000/float64(b.N), "cpu-ms")
		})
	}
}
