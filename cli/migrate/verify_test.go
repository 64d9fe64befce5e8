package migrate

import (
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/install"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
)

func TestChangedNodeNeedsTunnelToEveryReachableAgent(t *testing.T) {
	errorAbout := func(node string) []agentapi.Problem {
		return []agentapi.Problem{{Code: agentapi.CodePeersSilent, Severity: agentapi.SeverityError, Object: "node " + node}}
	}
	for _, tt := range []struct {
		want   string
		change func(changed, other *cluster.NodeStatus)
	}{
		{"<nil>", func(_, _ *cluster.NodeStatus) {}},
		{"no response through the tunnel from other", func(changed, _ *cluster.NodeStatus) { changed.Report.TunnelPaths = nil }},
		{"timed out", func(changed, _ *cluster.NodeStatus) { changed.Report, changed.Error = nil, "timed out" }},
		{"node changed", func(_, other *cluster.NodeStatus) { other.Report.Diagnostics = errorAbout("changed") }},
		{"node other", func(changed, _ *cluster.NodeStatus) { changed.Report.Diagnostics = errorAbout("other") }},
		{"<nil>", func(changed, _ *cluster.NodeStatus) { changed.Report.Diagnostics = errorAbout("dead") }},
		{"<nil>", func(changed, _ *cluster.NodeStatus) {
			changed.Report.Diagnostics = []agentapi.Problem{{Code: agentapi.CodeManagementUnconfirmed, Severity: agentapi.SeverityError}}
		}},
	} {
		newStatus := func(node, peer string) cluster.NodeStatus {
			return cluster.NodeStatus{Node: node, Report: &agentapi.Report{
				Node: node, Ready: true, Started: time.Now(), TunnelPaths: []agentapi.TunnelPath{{Node: peer, RoundTrip: time.Millisecond, MTU: 1440}},
				Peers: []agentapi.Peer{{Node: peer, LastHandshake: time.Now()}}, Members: []agentapi.Member{{Node: peer, State: agentapi.Alive}},
			}}
		}
		changed, other := newStatus("changed", "other"), newStatus("other", "changed")
		tt.change(&changed, &other)
		if err := meshError("changed", []cluster.NodeStatus{changed, other}, []string{"dead"}); !strings.Contains(fmt.Sprint(err), tt.want) {
			t.Errorf("got %v, want %s", err, tt.want)
		}
	}
}

func nodeWithReadiness(name, label string, ready corev1.ConditionStatus) corev1.Node {
	return corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{label: "true"}},
		Status:     corev1.NodeStatus{Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: ready}}},
	}
}

func TestConnectivityIsTestedWithReadyNodesOnly(t *testing.T) {
	peers := connectivityPeers([]corev1.Node{
		nodeWithReadiness("dead", install.MigratedLabel, corev1.ConditionUnknown), nodeWithReadiness("broken", "", corev1.ConditionFalse),
		nodeWithReadiness("old", "", corev1.ConditionTrue), nodeWithReadiness("new", install.MigratedLabel, corev1.ConditionTrue),
	})
	if got, want := fmt.Sprint(peers), "[new old]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestFinishRefusesUnreachableNode(t *testing.T) {
	m := Migrator{Current: install.Installation{Installed: true, Migrating: true}}
	err := m.checkCanFinish(t.Context(), []corev1.Node{nodeWithReadiness("dead", install.MigratedLabel, corev1.ConditionUnknown)})
	if want := "kubectl delete node dead"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got %v, want %s", err, want)
	}
}
