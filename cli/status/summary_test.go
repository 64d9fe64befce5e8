package status

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
)

// pathFault is a bit set of faults on the path from one node to another.
type pathFault int

const (
	faultGossipDead pathFault = 1 << iota
	faultNoTunnel
	faultUnresponsive
	faultReportedByAgent
	faultPacketLoss
	faultRelayed
)

// meshStatus returns the status of a cluster with size nodes and the given faults between them, twice: once built from
// the agents' full reports, and once from their summaries.
func meshStatus(size int, now time.Time, faults func(from, to int) pathFault) (full, summary Cluster) {
	var reports, summaries []cluster.NodeStatus
	for from := range size {
		r := healthyReport(fmt.Sprintf("n%03d", from))
		for to := range size {
			if to != from {
				addPath(&r, fmt.Sprintf("n%03d", to), faults(from, to), now)
			}
		}
		reports = append(reports, cluster.NodeStatus{Node: r.Node, Report: &r})
		summaries = append(summaries, cluster.NodeStatus{Node: r.Node, Report: new(r.Summarize())})
	}
	return New(reports), New(summaries)
}

func addPath(r *agentapi.Report, to string, f pathFault, now time.Time) {
	r.Audit.Clock = now
	m, p, w := agentapi.Member{Node: to, State: agentapi.Alive}, agentapi.Peer{Node: to, LastHandshake: now}, agentapi.TunnelPath{Node: to, RoundTrip: time.Millisecond, MTU: 1440}
	if f&faultGossipDead != 0 {
		m.State = agentapi.Dead
	}
	if f&faultUnresponsive != 0 {
		w.SilentSince = now.Add(-time.Minute)
	}
	if f&faultPacketLoss != 0 {
		w.Loss = 0.1
	}
	if f&faultRelayed != 0 {
		p.Via = "n000"
		p.NodeTrafficEncrypted, p.PodsToNodeEncrypted = true, true
		w.MTU = 1360
	}
	if f&faultReportedByAgent != 0 {
		r.Diagnostics = append(r.Diagnostics, agentapi.Problem{Code: agentapi.CodePeersSilent, Severity: agentapi.SeverityError, Object: "node " + to})
	}
	if r.Members = append(r.Members, m); f&faultNoTunnel == 0 {
		r.Peers, r.TunnelPaths = append(r.Peers, p), append(r.TunnelPaths, w)
	}
}

func printToString(c Cluster, now time.Time) string {
	var out strings.Builder
	Print(&out, c, now)
	return out.String()
}

// TestSummarizedReportsPrintSameStatusAsFullReports checks that, for up to MaxSummaryPeers nodes, summaries give the
// same table and problems as full reports.
func TestSummarizedReportsPrintSameStatusAsFullReports(t *testing.T) {
	now := time.Now()
	for seed := range testscale.Seeds(t, 50) {
		random := rand.New(rand.NewPCG(seed, 0))
		full, summary := meshStatus(agentapi.MaxSummaryPeers, now, func(_, _ int) pathFault {
			if random.IntN(8) > 0 {
				return 0
			}
			return pathFault(random.IntN(int(2 * faultRelayed)))
		})
		lines := func(c Cluster) []string {
			return slices.DeleteFunc(strings.Split(printToString(c, now), "\n"), func(line string) bool { return strings.Contains(line, " use -") })
		}
		if diff := cmp.Diff(lines(full), lines(summary)); diff != "" || full.Healthy != summary.Healthy {
			t.Fatalf("seed %d: %s", seed, diff)
		}
	}
}

func TestSummaryTableMatchesGolden(t *testing.T) {
	now := time.Now()
	_, summary := meshStatus(3, now, func(from, to int) pathFault {
		return [3][3]pathFault{{1: faultUnresponsive, 2: faultPacketLoss}, {2: faultRelayed}}[from][to]
	})
	kithtest.Golden(t, "testdata/summary.txt", printToString(summary, now))
}

// TestSummarySizeIsBoundedDuringOutage checks that each node's summary has a bounded size even if no node reaches any
// other.
func TestSummarySizeIsBoundedDuringOutage(t *testing.T) {
	now := time.Now()
	perNode := func(size int) int {
		_, summary := meshStatus(size, now, func(_, _ int) pathFault { return faultUnresponsive | faultReportedByAgent })
		text, err := json.Marshal(summary)
		if err != nil || summary.Healthy || !strings.Contains(printToString(summary, now), "warning ProblemsOmitted") {
			t.Fatalf("%d nodes: error %v, healthy %t, or no warning", size, err, summary.Healthy)
		}
		return len(text) / size
	}
	if small, large := perNode(50), perNode(200); large > small {
		t.Errorf("%d bytes per node with 50 nodes, and %d with 200", small, large)
	}
}

// TestSummaryKeepsBrokenPathDespiteManyDownNodes checks a summary, which lists only a limited number of peers. Nodes
// that are down or do not run Kith must not displace a healthy node to which the path is broken.
func TestSummaryKeepsBrokenPathDespiteManyDownNodes(t *testing.T) {
	now := time.Now()
	for _, broken := range []pathFault{faultUnresponsive, faultNoTunnel, faultGossipDead} {
		r := healthyReport("a")
		for i := range 2 * agentapi.MaxSummaryPeers {
			addPath(&r, fmt.Sprint("down-", i), faultGossipDead|faultUnresponsive, now)
			addPath(&r, fmt.Sprint("windows-", i), faultGossipDead|faultNoTunnel, now)
		}
		addPath(&r, "z", broken, now)
		nodes := []cluster.NodeStatus{{Node: "a", Report: new(r.Summarize())}, {Node: "z", Report: new(healthyReport("z"))}}
		nodes[1].Report.Audit.Clock = now
		if c := New(nodes); c.Healthy || c.Problems[0].Object != "node z" {
			t.Errorf("fault %d: healthy %t, first problem %s", broken, c.Healthy, c.Problems[0])
		}
	}
}
