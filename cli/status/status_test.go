package status

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

func healthyReport(node string) agentapi.Report {
	return agentapi.Report{Node: node, Version: "v1.2.3", Ready: true,
		Device:     agentapi.Device{Name: "kith0", Kind: "kernel", MTU: 1440, Port: 51820, PublicKey: "k="},
		Members:    []agentapi.Member{{Node: node, Address: netip.MustParseAddr("192.0.2.1"), State: agentapi.Alive}},
		Keys:       agentapi.Keys{Generation: 6, Settled: 6},
		Identities: 12, Policies: 3, Audit: agentapi.Audit{Policies: 1}, Subjects: 4, Attachments: 9,
		Apply: agentapi.ApplyStats{Duration: 1234567, Writes: 10, Transactions: 2}}
}

func TestNodePairMatrixMatchesGolden(t *testing.T) {
	now := time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	one, two := healthyReport("node-1"), healthyReport("node-2")
	one.Audit.Clock, two.Audit.Clock = now, now
	one.Members = append(one.Members, agentapi.Member{Node: "node-2", State: agentapi.Alive}, agentapi.Member{Node: "node-3", State: agentapi.Alive}, agentapi.Member{Node: "node-4", State: agentapi.Dead})
	// A node can have several WireGuard peer entries. The latest handshake is shown.
	one.Peers = []agentapi.Peer{{Node: "node-2", LastHandshake: now.Add(-40 * time.Second)}, {Node: "node-2"}, {Node: "node-3"}}
	one.TunnelPaths = []agentapi.TunnelPath{{Node: "node-2", RoundTrip: 1234567, Loss: 0.05, MTU: 1440},
		{Node: "node-3", Loss: 1, MTU: 1296, SilentSince: now.Add(-35 * time.Second)}}
	two.Peers = []agentapi.Peer{{Node: "node-1", LastHandshake: now}}
	many := healthyReport("node-1")
	for n := range maxPeerLines + 1 {
		name := fmt.Sprintf("other-%03d", n)
		many.Members = append(many.Members, agentapi.Member{Node: name, State: agentapi.Alive})
		many.TunnelPaths = append(many.TunnelPaths, agentapi.TunnelPath{Node: name, RoundTrip: time.Millisecond, MTU: 1440})
	}
	many.TunnelPaths[7].Loss = 0.5
	for name, nodes := range map[string][]cluster.NodeStatus{
		"matrix":       {{Node: "node-1", Report: &one}, {Node: "node-2", Report: &two}, {Node: "node-3", Error: "timed out after 10s"}},
		"matrix-large": {{Node: "node-1", Report: &many}},
	} {
		t.Run(name, func(t *testing.T) {
			var out bytes.Buffer
			PrintMatrix(&out, New(nodes), now)
			kithtest.Golden(t, "testdata/"+name+".txt", out.String())
		})
	}
}

func TestStatusTableMatchesGolden(t *testing.T) {
	now := time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	good, bad, fresh := healthyReport("node-1"), healthyReport("node-2"), healthyReport("node-3")
	good.Apply.At = now.Add(-90 * time.Second)
	good.Peers = []agentapi.Peer{
		{Node: "node-2", Endpoint: netip.MustParseAddrPort("192.0.2.2:51820"), PresharedKey: "agreed", LastHandshake: now.Add(-40 * time.Second), RxBytes: 1 << 20, TxBytes: 1500},
		{Node: "node-3", Endpoint: netip.MustParseAddrPort("[2001:db8::3]:51820"), Lane: 1, PresharedKey: "pending", RxBytes: 0, TxBytes: 148},
		{Node: "node-4"}}
	good.Members = append(good.Members, agentapi.Member{Node: "node-2", State: agentapi.Dead})
	good.Members = append(good.Members, agentapi.Member{Node: "node-3", State: agentapi.Alive})
	good.TunnelPaths = []agentapi.TunnelPath{{Node: "node-2", Loss: 1, SilentSince: now.Add(-time.Hour)},
		{Node: "node-3", Loss: 1, SilentSince: now.Add(-35 * time.Second), PeerRecreated: now.Add(-20 * time.Second)}}
	good.Keys = agentapi.Keys{Generation: 7, Settled: 6, WaitsFor: []string{"node-3", "node-4"}}
	bad.Ready, bad.Reasons = false, []string{"the policies are not listed yet", "the device kith0 is missing"}
	bad.Apply.Error = "add chain in_1: no buffer space available"
	bad.Device.Kind = "userspace"
	fresh.Device, fresh.Keys = agentapi.Device{}, agentapi.Keys{}
	fresh.Audit.Windows = []agentapi.EnforcementWindow{{Policy: "shop/closed", Until: now.Add(time.Minute)}}
	bad.Audit.Windows = []agentapi.EnforcementWindow{{Policy: "shop/closed", Until: now.Add(time.Minute)}, {Policy: "shop/open", From: now.Add(time.Hour)}}
	good.Audit.Clock, fresh.Audit.Clock = now, now
	bad.Audit.Clock = now.Add(time.Minute)
	many := healthyReport("node-1")
	many.Peers = slices.Repeat([]agentapi.Peer{{Node: "node-2"}}, maxPeerLines+1)
	many.Members = append(many.Members, agentapi.Member{Node: "node-2", State: agentapi.Alive})
	tests := map[string][]cluster.NodeStatus{
		"ready": {{Node: "node-1", Report: new(healthyReport("node-1"))}},
		"trouble": {{Node: "node-1", Report: &good}, {Node: "node-2", Report: &bad}, {Node: "node-3", Report: &fresh},
			{Node: "node-4", Pod: "kith-x", Error: "exec in pod kith-x: timed out after 10s"}},
		"many":  {{Node: "node-1", Report: &many}},
		"empty": {},
	}
	for name, nodes := range tests {
		t.Run(name, func(t *testing.T) {
			var out bytes.Buffer
			Print(&out, New(nodes), now)
			kithtest.Golden(t, "testdata/"+name+".txt", out.String())
		})
	}
}

func TestAgesAndByteCountsAreFormattedInReadableUnits(t *testing.T) {
	now := time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	for want, d := range map[string]time.Duration{"now": 0, "1s ago": time.Second, "119s ago": 119 * time.Second,
		"2m ago": 2 * time.Minute, "119m ago": 119 * time.Minute, "2h ago": 2 * time.Hour, "2d ago": 50 * time.Hour} {
		if got := formatAge(now.Add(-d), now); got != want {
			t.Errorf("since %s: %q, want %q", d, got, want)
		}
	}
	for want, n := range map[string]int64{"0 B": 0, "1023 B": 1023, "1.0 KiB": 1024, "1.5 MiB": 3 << 19, "8.0 EiB": 1<<63 - 1} {
		if got := formatBytes(n); got != want {
			t.Errorf("size %d: %q, want %q", n, got, want)
		}
	}
}
