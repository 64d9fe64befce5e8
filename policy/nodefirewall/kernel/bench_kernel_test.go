//go:build kernel

package kernel

import (
	"errors"
	"log/slog"
	"math"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
	"github.com/kithnet/kith/policy/ruleset"
)

// enforcePolicies runs the agent's enforcer without any policy and waits for its fast path, which is the cheapest
// baseline that a node can have.
func (l *lab) enforcePolicies() {
	table, err := nft.Open(nft.Option{NamespaceFD: int(l.node)})
	l.must(err)
	noMarks := func(uint32) ([]uint32, error) { return nil, nil }
	e := enforce.New(slog.New(slog.DiscardHandler), table, enforce.Options{
		UnsupportedExprs: table.UnsupportedExprs(), FastPath: enforce.FastPath{Mask: 0xfe000000, Drain: nft.Drain, ClearStamps: noMarks},
	})
	done := make(chan error)
	go func() { done <- e.Run(l.Context()) }()
	l.Cleanup(func() { l.must(errors.Join(<-done, table.Close())) })
	e.Update(func(c *compile.Compiler) {
		c.SetNetwork(compile.Network{Node: "n", Nodes: []policy.Node{{Name: "n", PodCIDRs: firewalltest.Network().PodCIDRs, Addresses: nodeIPs}}})
		c.PutNamespace(identity.Namespace{Name: "default"})
		for i, ips := range podIPs {
			c.PutPod(identity.Pod{Namespace: "default", Name: podVeth(i), UID: podVeth(i), Addresses: ips})
			c.PutAttachment(compile.Attachment{Pod: identity.PodKey{Namespace: "default", Name: podVeth(i)}, Interface: podVeth(i), MAC: ruleset.MAC(hostMAC), Addresses: ips})
		}
	})
	e.MarkSynced()
	kithtest.Eventually(l, "the fast path is on", func() bool {
		var text strings.Builder
		return nft.PrintTable(l.Context(), &text, nft.Option{NamespaceFD: int(l.node)}) == nil && strings.Contains(text.String(), "ct mark set")
	})
}

// timeExchange returns the least CPU time, in ten samples, of passing size bytes in each direction.
func (l *lab) timeExchange(p socketPair, size, repetitions int) float64 {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	buffer, fastest := make([]byte, min(size, 128<<10)), math.Inf(1)
	pass := func(from, to int) {
		for sent, received := 0, 0; received < size; {
			if sent < size {
				n, _ := unix.Write(from, buffer[:min(len(buffer), size-sent)])
				sent += max(n, 0)
			}
			n, _ := unix.Read(to, buffer)
			received += max(n, 0)
		}
	}
	for range 10 {
		var start, end unix.Timespec
		unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &start)
		for range repetitions {
			pass(p.client, p.server)
			pass(p.server, p.client)
		}
		unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &end)
		fastest = min(fastest, float64(end.Nano()-start.Nano())/float64(repetitions))
	}
	return fastest
}

// BenchmarkNodeFirewall reports the median ratios of CPU time between three firewalls. They take turns on one node with
// the same sockets, because namespaces differ from each other by more than the effect. Use -benchtime 100x.
func BenchmarkNodeFirewall(b *testing.B) {
	l := newLab(b)
	l.enforcePolicies()
	paths := map[string]socketPair{}
	for name, c := range map[string]nodefirewall.Connection{
		"outside-udp": dial(outsideHosts()[0], loadBalancerIPs, identity.UDP, 80), "pods-udp": dial(podIPs[1][0], podIPs[0], identity.UDP, 80),
		"service-udp": dial(podIPs[1][0], loadBalancerIPs, identity.UDP, 80), "pods-tcp": dial(podIPs[1][0], podIPs[0], identity.TCP, 80),
	} {
		p := l.open(c)
		if listener := p.server; c.Protocol == identity.TCP && l.arrives(func() int { return listener }) {
			var err error
			p.server, _, err = unix.Accept4(listener, unix.SOCK_NONBLOCK)
			l.must(errors.Join(err, unix.Close(listener)))
		}
		defer p.close()
		paths[name] = p
	}
	firewalls, samples := [][]nodefirewall.NodeFirewall{nil, {manyCIDRs(b, 10)}, {manyCIDRs(b, 10000)}}, map[string][]float64{}
	for turn := 0; b.Loop(); turn++ {
		var times [3]map[string]float64
		for offset := range firewalls {
			i := (turn + offset) % len(firewalls)
			l.enforce(firewalls[i]...)
			runtime.GC()
			times[i] = map[string]float64{}
			for name, p := range paths {
				if !l.delivers(p.client, p.server) {
					b.Fatalf("%s is denied", name)
				} else if name == "pods-tcp" {
					times[i][name] = l.timeExchange(p, 2<<20, 1)
				} else {
					times[i][name] = l.timeExchange(p, 64, 100)
				}
			}
		}
		add := func(unit string, value float64) { samples[unit] = append(samples[unit], value) }
		for name := range paths {
			add(name+"-10000/none", times[2][name]/times[0][name])
		}
		add("outside-udp-10000/10", times[2]["outside-udp"]/times[1]["outside-udp"])
		add("pods-udp-10000/10", times[2]["pods-udp"]/times[1]["pods-udp"]) // both have the same rules, so this ratio shows the noise
		add("ns/pods-udp-none", times[0]["pods-udp"])
	}
	for unit, values := range samples {
		slices.Sort(values)
		b.ReportMetric(values[len(values)/2], unit)
	}
}
