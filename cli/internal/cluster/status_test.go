package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

// fakeAgents is an agentRunner that returns the status reports of a healthy mesh, and counts the bytes that it sends.
type fakeAgents struct {
	agents    []Agent
	report    agentapi.Report
	bytesSent atomic.Int64
}

func newFakeAgents(size int) *fakeAgents {
	f := &fakeAgents{report: agentapi.Report{Ready: true, Device: agentapi.Device{MTU: 1420}}}
	for i := range size {
		name, ip := fmt.Sprintf("worker-%04d", i), netip.AddrFrom4([4]byte{10, byte(i >> 8), byte(i), 0})
		f.agents = append(f.agents, Agent{Node: name})
		f.report.Members = append(f.report.Members, agentapi.Member{Node: name, Address: ip, State: agentapi.Alive})
		f.report.TunnelPaths = append(f.report.TunnelPaths, agentapi.TunnelPath{Node: name, RoundTrip: 312345, MTU: 1420})
		f.report.Peers = append(f.report.Peers, agentapi.Peer{
			Node: name, PresharedKey: "agreed", PublicKey: strings.Repeat("k", 44), Endpoint: netip.AddrPortFrom(ip, 51820),
			AllowedIPs: []netip.Prefix{netip.PrefixFrom(ip, 24)}, LastHandshake: time.Unix(1e9, 123456789).UTC(),
			RxBytes: 1e9, TxBytes: 1e9, Lanes: []agentapi.ByteCounts{{RxBytes: 1e9, TxBytes: 1e9}, {}},
		})
	}
	return f
}

func (f *fakeAgents) RunOnAgent(_ context.Context, a Agent, response any, args ...string) error {
	r := f.report
	r.Node = a.Node
	r.Peers = slices.DeleteFunc(slices.Clone(r.Peers), func(p agentapi.Peer) bool { return p.Node == a.Node })
	r.TunnelPaths = slices.DeleteFunc(slices.Clone(r.TunnelPaths), func(w agentapi.TunnelPath) bool { return w.Node == a.Node })
	if slices.Contains(args, "--summary") {
		r = r.Summarize()
	}
	text, err := json.MarshalIndent(r, "", "  ")
	f.bytesSent.Add(int64(len(text)))
	return errors.Join(err, json.Unmarshal(text, response))
}

func TestStatusBytesTransferredGrowLinearlyWithNodeCount(t *testing.T) {
	perNode := func(size int) int64 {
		f := newFakeAgents(size)
		collectReports(t.Context(), f, f.agents, Automatic)
		return f.bytesSent.Load() / int64(size)
	}
	if small, large := perNode(MaxFullReports+1), perNode(400); large > small+10 {
		t.Errorf("%d bytes per node with %d nodes, and %d with 400", small, MaxFullReports+1, large)
	}
}

func TestFullReportsAreUsedInSmallClustersOrOnRequest(t *testing.T) {
	for size, detail := range map[int]ReportDetail{MaxFullReports: Automatic, MaxFullReports + 1: Full} {
		f := newFakeAgents(size)
		if r := collectReports(t.Context(), f, f.agents, detail)[0].Report; r.Summary != nil || len(r.Peers) != size-1 {
			t.Errorf("%d nodes: %d peers, summary %v", size, len(r.Peers), r.Summary)
		}
	}
}

// BenchmarkStatus reports the bytes that simulated agents send, and the heap that their reports then occupy in the CLI.
func BenchmarkStatus(b *testing.B) {
	heap := func() float64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // sync.Pool contents survive one collection
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	}
	for _, size := range []int{100, 1000} {
		for detail, name := range []string{Full: "full", Summarized: "summary"} {
			b.Run(fmt.Sprintf("%s/nodes=%d", name, size), func(b *testing.B) {
				for b.Loop() {
					f := newFakeAgents(size)
					before := heap()
					nodes := collectReports(b.Context(), f, f.agents, ReportDetail(detail))
					b.ReportMetric((heap()-before)/1e6, "heap_MB")
					b.ReportMetric(float64(f.bytesSent.Load())/1e6, "transferred_MB")
					runtime.KeepAlive(nodes)
				}
				b.ReportMetric(0, "ns/op")
			})
		}
	}
}
