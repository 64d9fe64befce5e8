package overlay

import (
	"path/filepath"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay/claim"
)

// TestDiffMatchesGoldenPlans compares the plan for each kind of change with its golden file.
func TestDiffMatchesGoldenPlans(t *testing.T) {
	base := func(t *testing.T) Mesh { return mustCompute(t, testCluster(), claimsFor(testCluster())) }
	for _, test := range []struct {
		name   string
		change func(nodes []Node) []Node
		claim  func(b *claim.Claim)
		have   func(m *Mesh)
	}{
		{name: "from-nothing", have: func(m *Mesh) { *m = Mesh{} }},
		{name: "device-deleted", have: func(m *Mesh) { *m = Mesh{LocalPodCIDRs: m.LocalPodCIDRs} }},
		{name: "process-restarted", have: func(m *Mesh) {
			for i := range m.Lanes {
				l := &m.Lanes[i]
				l.Device = ""
				l.Key = claim.Key{}
				l.ListenPort = 0
				l.Peers = nil
			}
		}},
		{name: "set-down", have: func(m *Mesh) { m.Lanes[0].Up, m.Routes = false, nil }},
		{name: "one-device-deleted", have: func(m *Mesh) { m.Lanes[1] = Lane{} }},
		{name: "lane-switched", have: func(m *Mesh) { m.Routes[0].Lane, m.Routes[2].Lane = 1, 1 }},
		{name: "route-doubled", have: func(m *Mesh) {
			second := m.Routes[0]
			second.Lane = 1
			m.Routes = append(m.Routes, second)
		}},
		{name: "preshared-key-agreed", have: func(m *Mesh) { m.Lanes[1].Peers[0].PresharedKey = PresharedKey{1} }},
		{name: "own-key-changed", have: func(m *Mesh) { m.Lanes[1].Key = letterKey('O') }},
		{name: "node-added", change: func(n []Node) []Node {
			return append(n, Node{Name: "d", Created: n[2].Created, PodCIDRs: kithtest.Prefixes("10.244.4.0/24"), InternalIPs: kithtest.Addrs("172.18.0.4")})
		}},
		{name: "node-removed", change: func(n []Node) []Node { return n[:2] }},
		{name: "key-changed", claim: func(b *claim.Claim) { b.Keys = letterKeys('n') }},
		{name: "endpoint-changed", claim: func(b *claim.Claim) { b.Endpoints = kithtest.AddrPorts("172.18.0.77:51820") }},
		{name: "port-changed", claim: func(b *claim.Claim) { b.Endpoints = kithtest.AddrPorts("172.18.0.2:4500") }},
		{name: "cidr-moved", change: func(n []Node) []Node {
			n[1].PodCIDRs, n[2].PodCIDRs = n[1].PodCIDRs[1:], append(n[2].PodCIDRs, n[1].PodCIDRs[0])
			return n
		}},
		{name: "cidr-added", change: func(n []Node) []Node {
			n[1].PodCIDRs = append(n[1].PodCIDRs, kithtest.Prefixes("10.244.5.0/24")...)
			return n
		}},
		{name: "cidr-dropped", change: func(n []Node) []Node { n[1].PodCIDRs = n[1].PodCIDRs[:1]; return n }},
		{name: "cidr-taken-over", change: func(n []Node) []Node {
			n[0].PodCIDRs, n[1].PodCIDRs = append(n[0].PodCIDRs, n[1].PodCIDRs[0]), n[1].PodCIDRs[1:]
			return n
		}},
		{name: "own-cidr-changed", change: func(n []Node) []Node { n[0].PodCIDRs = kithtest.Prefixes("10.244.9.0/24"); return n }},
		{name: "nothing"},
	} {
		t.Run(test.name, func(t *testing.T) {
			have, nodes := base(t), testCluster()
			if test.have != nil {
				test.have(&have)
			}
			if test.change != nil {
				nodes = test.change(nodes)
			}
			all := claimsFor(nodes)
			if test.claim != nil {
				test.claim(&all[1])
			}
			checkGoldenPlan(t, test.name, Diff(have, mustCompute(t, nodes, all)).String())
		})
	}
}

func checkGoldenPlan(t *testing.T, name, got string) {
	t.Helper()
	kithtest.Golden(t, filepath.Join("testdata", name+".plan"), got)
}
