package metrics

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/ruleset"
)

// sampleReport returns a status report that sets every field used by a metric.
func sampleReport() agentapi.Report {
	at := time.UnixMilli(1_700_000_000_500)
	return agentapi.Report{
		Node: "n1", Version: "v1.2.3", Ready: true, Problems: []string{"a", "b"},
		Diagnostics: []agentapi.Problem{
			{Code: agentapi.CodePodNotAttached, Severity: agentapi.SeverityError, Detail: "a"},
			{Code: agentapi.CodePodNotAttached, Severity: agentapi.SeverityError, Detail: "b"},
		},
		Inputs:         []agentapi.Input{{Resource: "networkpolicies", AgeSeconds: 2.5}, {Resource: "pods/local", AgeSeconds: 90}},
		EgressGateways: []agentapi.EgressGateway{{Name: "billing", Accepted: true, Available: true, Pods: 2, Switches: 1}},
		NodeFirewall: &agentapi.NodeFirewall{
			Version: "1", EnforcedNames: []string{"web"}, PublicManagementPorts: []uint16{22}, Dropped: map[string]uint64{"served": 3}, WouldDrop: map[string]uint64{"served": 2},
		},
		Gossip: agentapi.Gossip{Undecryptable: 4, Dropped: []agentapi.DropCount{
			{Node: "n2", Cause: "too-many", Count: 2}, {Cause: "too-many", Count: 3}, {Cause: "socket-full", Count: 1},
		}},
		RejectedClaims: []agentapi.RejectedClaim{{Node: "n2", Cause: "bad-signature", Count: 2}, {Cause: "bad-signature", Count: 5}, {Cause: "old-epoch", Count: 1}},
		Device:         agentapi.Device{Kind: "kernel"},
		Members:        []agentapi.Member{{Node: "n1", State: agentapi.Alive}, {Node: "n2", State: agentapi.Alive}, {Node: "n3", State: agentapi.Dead}},
		Peers: []agentapi.Peer{
			{Node: "n2", Via: "n3", NodeTrafficEncrypted: true, PresharedKey: "agreed", LastHandshake: at, Lanes: []agentapi.ByteCounts{{RxBytes: 10, TxBytes: 20}, {RxBytes: 30, TxBytes: 40}}},
			{Node: "n3", Lanes: make([]agentapi.ByteCounts, 2)},
		},
		TunnelPaths: []agentapi.TunnelPath{{Node: "n2", RoundTrip: 1500 * time.Microsecond, MTU: 1420}, {Node: "n3", Loss: 1, SilentSince: at}},
		History:     &agentapi.History{Entries: 31, Reads: 32, Writes: 33, Conflicts: 34, Errors: 35, Gaps: 36},
		Keys:        agentapi.Keys{Generation: 7, Settled: 6}, Identities: 11, Policies: 12, Audit: agentapi.Audit{Policies: 4, Denied: 21, Allowed: 1}, Subjects: 13, Attachments: 14, SelfCheck: agentapi.SelfCheck{Disagreements: 3, Repairs: 2}, SetElements: 15,
	}
}

func testOptions(report func() agentapi.Report, counted ...ruleset.RuleCounter) Options {
	first := true
	return Options{
		Log:    slog.New(slog.DiscardHandler),
		Report: func(context.Context) agentapi.Report { return report() },
		PodIPUsage: func() []cni.Usage {
			return []cni.Usage{{Family: "IPv4", Used: 3, Free: 250}, {Family: "IPv6", Used: 3, Free: 1 << 64}}
		},
		FlowOutputs: func() FlowOutputs {
			return FlowOutputs{EventsCreated: 4, EventsLimited: 3, EventsFailed: 2, Exported: 90, ExportLost: 1}
		},
		DenialCounts:   func() map[string]flow.DenialCount { return map[string]flow.DenialCount{"shop": {Ingress: 7}} },
		ResetCounts:    func() map[string]uint64 { return map[string]uint64{"denied": 2, "pod-deleted": 5} },
		ConntrackUsage: func() (int, int, error) { return 100, 262144, nil },
		ReadDropCounters: func() ([]ruleset.RuleCounter, error) {
			if first {
				first = false
				return []ruleset.RuleCounter{{Chain: "postrouting", Packets: 1000}}, nil
			}
			return counted, nil
		},
	}
}

// scrape returns the kith_ metrics in text format, except for kith_build_info.
func scrape(t *testing.T, m *Metrics) string {
	t.Helper()
	w := httptest.NewRecorder()
	m.handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	if w.Code != http.StatusOK {
		t.Fatalf("%d %s", w.Code, w.Body)
	}
	var b strings.Builder
	for line := range strings.Lines(w.Body.String()) {
		if strings.Contains(line, "kith_") && !strings.HasPrefix(line, "kith_build_info") {
			b.WriteString(line)
		}
	}
	return b.String()
}

// populatedMetrics returns Metrics with a value for every metric.
func populatedMetrics() *Metrics {
	m := New(testOptions(sampleReport,
		ruleset.RuleCounter{Chain: "postrouting", Packets: 2}, ruleset.RuleCounter{Chain: "postrouting", Sets: []string{ruleset.SetLocalPodCIDRs4}, Packets: 3},
		ruleset.RuleCounter{Chain: ruleset.ChainName(policy.Admin, policy.Egress, "0f"), Packets: 4},
		ruleset.RuleCounter{Chain: ruleset.ChainName(policy.Admin, policy.Egress, "1f"), Packets: 5},
		ruleset.RuleCounter{Chain: "node_cleartext", Packets: 7},
		ruleset.RuleCounter{Chain: "somebody's", Packets: 6}))
	m.ObserveApply(20*time.Millisecond, nil)
	m.ObserveApply(time.Hour, errors.New("refused"))
	m.ObserveCNIStep(cni.StepPolicy, 20*time.Millisecond)
	m.ObserveCNIOperation(cni.CommandAdd, 70*time.Millisecond, nil)
	m.ObserveCNIOperation(cni.CommandAdd, 3*time.Second, errors.New("no address"))
	return m
}

func TestScrapeMatchesGoldenFileAndPassesLint(t *testing.T) {
	got := scrape(t, populatedMetrics())
	kithtest.Golden(t, "testdata/metrics.txt", got)
	problems, err := promlint.New(strings.NewReader(got)).Lint()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
}

// TestStatusAndScrapesShareDropCounters checks that Metrics.GuardDrops, which reports drops for the agent's status, and
// scrapes add to the same totals, so that no packet is lost or counted twice.
func TestStatusAndScrapesShareDropCounters(t *testing.T) {
	m := populatedMetrics()
	scrape(t, m)
	// The counts are twice those in populatedMetrics, because the fake returns the same increase for the scrape and for
	// GuardDrops.
	want := map[string]uint64{"leaves-in-clear": 4, "untranslated": 6, "other": 12, "comes-in-clear": 0}
	for _, d := range m.GuardDrops() {
		if n, listed := want[d.Cause]; listed && n != d.Count {
			t.Errorf("%s: %d packets, want %d", d.Cause, d.Count, n)
		}
		delete(want, d.Cause)
	}
	if len(want) > 0 {
		t.Errorf("causes are missing: %v", want)
	}
}

// TestSeriesUsedByAlertsStartAtZero checks that counters exist before their first event, because Prometheus computes no
// increase from an absent series.
func TestSeriesUsedByAlertsStartAtZero(t *testing.T) {
	got := scrape(t, New(testOptions(func() agentapi.Report { return agentapi.Report{} })))
	for _, line := range []string{
		`kith_ready 0`, `kith_claims_rejected_total{cause="bad-signature"} 0`, `kith_guard_dropped_packets_total{cause="leaves-in-clear"} 0`,
		`kith_policy_dropped_packets_total{direction="ingress",tier="Baseline"} 0`, `kith_apply_errors_total 0`, `kith_peers{preshared_key="pending"} 0`,
	} {
		if !strings.Contains(got, line+"\n") {
			t.Errorf("%s is missing in\n%s", line, got)
		}
	}
}

// TestSeriesCountIsBoundedInLargeClusters checks that the number of series stops growing once a node has more than
// maxPeersWithSeries peers, even if every peer causes rejected or dropped gossip messages.
func TestSeriesCountIsBoundedInLargeClusters(t *testing.T) {
	linesFor := func(nodes int) int {
		r := sampleReport()
		r.Peers, r.TunnelPaths = nil, nil
		for i := range nodes {
			name := fmt.Sprint("n", i)
			r.Peers = append(r.Peers, agentapi.Peer{Node: name, Lanes: make([]agentapi.ByteCounts, 2)})
			r.TunnelPaths = append(r.TunnelPaths, agentapi.TunnelPath{Node: name, RoundTrip: 1, MTU: 1})
			r.RejectedClaims = append(r.RejectedClaims, agentapi.RejectedClaim{Node: name, Cause: "bad-signature", Count: 1})
			r.Gossip.Dropped = append(r.Gossip.Dropped, agentapi.DropCount{Node: name, Cause: "too-many", Count: 1})
		}
		return strings.Count(scrape(t, New(testOptions(func() agentapi.Report { return r }))), "\n")
	}
	if few, some := linesFor(1), linesFor(maxPeersWithSeries); some != few+7*(maxPeersWithSeries-1) {
		t.Errorf("%d lines with one other node, %d with %d", few, some, maxPeersWithSeries)
	}
	if more, most := linesFor(maxPeersWithSeries+1), linesFor(10*maxPeersWithSeries); more != most || more > 220 {
		t.Errorf("%d lines with %d other nodes, %d with ten times as many", more, maxPeersWithSeries+1, most)
	}
}

// TestScrapesWithinOneSecondShareASnapshot checks that the agent's state is read once per second however often it is
// scraped, and that no dropped packet is counted twice.
func TestScrapesWithinOneSecondShareASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		readings := 0
		m := New(testOptions(func() agentapi.Report { readings++; return sampleReport() }, ruleset.RuleCounter{Chain: "postrouting", Packets: 2}))
		for second := 1; second <= 3; second++ {
			for range 20 {
				want := fmt.Sprintf(`kith_guard_dropped_packets_total{cause="leaves-in-clear"} %d`, 2*second)
				if got := scrape(t, m); !strings.Contains(got, want+"\n") {
					t.Fatalf("second %d: %s is missing in\n%s", second, want, got)
				}
			}
			time.Sleep(snapshotTTL)
		}
		if readings != 3 {
			t.Errorf("got %d snapshots in 3 seconds, want 3", readings)
		}
	})
}

// TestUnreadableSourceOmitsOnlyItsMetrics checks that a read error is logged and the other metrics are still served. A
// kernel without conntrack is not an error.
func TestUnreadableSourceOmitsOnlyItsMetrics(t *testing.T) {
	var log bytes.Buffer
	o := testOptions(sampleReport)
	o.Log = slog.New(slog.NewTextHandler(&log, nil))
	o.ConntrackUsage = func() (int, int, error) { return 0, 0, conntrack.ErrUnavailable }
	if got := scrape(t, New(o)); strings.Contains(got, "kith_conntrack") || log.Len() > 0 {
		t.Errorf("without conntrack: got log %q, want no log and no conntrack metrics in\n%s", &log, got)
	}
	o.ReadDropCounters = func() ([]ruleset.RuleCounter, error) { return nil, errors.New("netlink is away") }
	got := scrape(t, New(o))
	if !strings.Contains(got, "kith_ready 1\n") || !strings.Contains(log.String(), "netlink is away") {
		t.Errorf("with unreadable counters: got log %q, want the error logged and the other metrics in\n%s", &log, got)
	}
}
