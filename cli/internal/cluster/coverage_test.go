package cluster

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/history"
)

func TestMinorGapsAreListedByReason(t *testing.T) {
	now := time.Date(2026, 3, 4, 12, 0, 0, 0, time.UTC)
	h := history.History{Since: now.Add(-time.Hour), CompleteUntil: now, NextCheck: now}
	for _, node := range []string{"n1", "n2"} {
		h.Gaps = append(h.Gaps, history.Gap{Node: node, Cause: history.CauseAgentDown, From: now.Add(-time.Minute), Until: now.Add(-50 * time.Second)})
	}
	var q HistoryQuery
	for _, namespace := range []string{"data", "shop"} {
		q.Pods = append(q.Pods, identity.Pod{Namespace: namespace, Name: "web-5d9f-x7", Node: "n1", Created: now.Add(-2 * time.Hour), Labels: map[string]string{"pod-template-hash": "5d9f"}})
	}
	c := q.traffic(map[string]history.History{"data": h, "shop": h}, now).Coverage
	want := []string{
		"Minor gaps:",
		"  n1, n2: the agent was restarting, down or not recording",
		"  data/Deployment/web, shop/Deployment/web: no pod has started since recording began, so connections made only at startup are missing; restart those workloads once",
	}
	if diff := cmp.Diff(want, c.Lines(MaxListedGaps)[1:]); diff != "" {
		t.Errorf("lines (-want +got):\n%s", diff)
	}
	if got := c.Lines(AllGaps)[2:]; len(got) != len(c.Gaps) || !strings.HasPrefix(got[0], "  data on n1, for 10 s from ") {
		t.Errorf("got %q, want each of the %d gaps with its period", got, len(c.Gaps))
	}
}

func TestRestartIsAdvisedOnlyIfAControllerCanDoIt(t *testing.T) {
	now := time.Date(2026, 3, 4, 12, 0, 0, 0, time.UTC)
	const podName, revision = "statefulset.kubernetes.io/pod-name", "controller-revision-hash"
	for owner, tt := range map[string]struct {
		pod    string
		labels map[string]string
		want   bool
	}{
		"Deployment":                     {"web-5d9f-x7", map[string]string{"pod-template-hash": "5d9f"}, true},
		"StatefulSet":                    {"db-0", map[string]string{podName: "db-0", revision: "db-1"}, true},
		"DaemonSet":                      {"log-x7", map[string]string{revision: "1", "pod-template-generation": "1"}, true},
		"nothing":                        {"debug", nil, false},
		"Job":                            {"backup-x7", map[string]string{"batch.kubernetes.io/job-name": "backup"}, false},
		"operator":                       {"pg-1", map[string]string{"cnpg.io/cluster": "pg"}, false},
		"operator that labels pod names": {"kafka-0", map[string]string{podName: "kafka-0"}, false},
		"operator that labels revisions": {"web-x7", map[string]string{revision: "1"}, false},
	} {
		q := HistoryQuery{Pods: []identity.Pod{{Namespace: "shop", Name: tt.pod, Node: "n1", Created: now.Add(-time.Hour), Labels: tt.labels}}}
		if gaps := q.startupGaps("shop", now); len(gaps) != 1 || strings.Contains(gaps[0].Reason, "restart") != tt.want {
			t.Errorf("pod of %s: got %q, want one gap, with advice to restart: %t", owner, gaps, tt.want)
		}
	}
}
