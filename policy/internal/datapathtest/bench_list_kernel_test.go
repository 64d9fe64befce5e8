//go:build kernel

package datapathtest

import (
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// cidrPeers returns n ipBlock peers: n-1 /24 networks that are not adjacent, so that they cannot be merged, followed by
// the CIDR of the test pods.
func cidrPeers(n int) []policy.Peer {
	var out []policy.Peer
	for i := range n - 1 {
		out = append(out, policy.Peer{Block: &policy.IPBlock{CIDR: netip.PrefixFrom(netip.AddrFrom4([4]byte{192, byte(i >> 7), byte(i << 1), 0}), 24)}})
	}
	return append(out, policy.Peer{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("10.244.0.0/16")}})
}

// BenchmarkHalveList alternately shrinks a rule with one port from 10,000 CIDRs to 5,000 and grows it back. It measures
// the time from the policy event until the kernel has the change.
func BenchmarkHalveList(b *testing.B) {
	l, c := newLoadedLab(b, 100, 10)
	put := func(n int) time.Duration {
		p := isolatingPolicy("pod0", policy.Egress, policy.Rule{Peers: cidrPeers(n), Ports: []policy.Port{singlePort(identity.TCP, 443)}})
		start := time.Now()
		c.PutPolicy(p)
		must(b, "apply", l.table.Apply(b.Context(), c.Commit()))
		return time.Since(start)
	}
	var halve, fill []time.Duration
	for b.Loop() {
		fill = append(fill, put(10_000))
		halve = append(halve, put(5_000))
	}
	slices.Sort(halve)
	slices.Sort(fill)
	b.ReportMetric(float64(halve[len(halve)/2].Microseconds())/1e3, "ms/halve")
	b.ReportMetric(float64(fill[len(fill)/2].Microseconds())/1e3, "ms/fill")
}

// BenchmarkPacketOfLists compares the per-packet cost of one flow under three policies, measured alternately: a rule
// with one CIDR and one port (one set lookup), a rule with long lists of CIDRs and ports (two set lookups), and 200
// rules with distinct ports.
func BenchmarkPacketOfLists(b *testing.B) {
	ports := func(first, n int) []policy.Port {
		out := []policy.Port{singlePort(identity.UDP, 80)}
		for i := range n {
			out = append(out, singlePort(identity.UDP, uint16(first+2*i)))
		}
		return out
	}
	rules := map[string]policy.Rules{
		"one":   {{Peers: cidrPeers(1), Ports: ports(0, 0)}},
		"lists": {{Peers: cidrPeers(10_000), Ports: ports(1001, 2000)}},
	}
	for i := range 200 {
		rules["classes"] = append(rules["classes"], policy.Rule{Peers: cidrPeers(2 + i)[i:], Ports: ports(1001+20*i, 9)[min(1, 199-i):]})
	}
	flows, elapsed := map[string]net.Conn{}, map[string][]time.Duration{}
	for name, rule := range rules {
		l := newLab(b)
		l.fastPathOff = true
		l.startEchoServers()
		cluster := l.cluster()
		cluster.Policies = []policy.Policy{isolatingPolicy("pod0", policy.Ingress, rule...)}
		l.enforce(cluster, l.attachments())
		flows[name] = l.dialUDP(l.pods[1].endpoint, l.pods[0].endpoint)
		if !echoSucceeds(flows[name], longTimeout) {
			b.Fatalf("%s: the flow does not pass", name)
		}
	}
	for b.Loop() {
		for name := range rules {
			elapsed[name] = append(elapsed[name], cpuPerPacket(b, flows[name]))
		}
	}
	median := func(name string) float64 {
		slices.Sort(elapsed[name])
		return float64(elapsed[name][len(elapsed[name])/2])
	}
	b.ReportMetric(median("one"), "ns/packet-one")
	b.ReportMetric(median("lists"), "ns/packet-lists")
	b.ReportMetric(median("classes"), "ns/packet-classes")
	b.ReportMetric(median("lists")/median("one"), "ratio-lists")
	b.ReportMetric(median("classes")/median("one"), "ratio-classes")
}
