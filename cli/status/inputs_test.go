package status

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
)

func TestComparisonFailsStatusUnlessItWasNotPermitted(t *testing.T) {
	for _, tt := range []struct {
		result       cluster.Comparison
		want         string
		wantWarnings int
	}{
		{cluster.Comparison{}, "", 0},
		{cluster.Comparison{Behind: map[string][]string{"b": {"pods"}}}, "error NodeBehind [b]", 0},
		{cluster.Comparison{Errors: map[string]error{"pods": errors.New("timeout")}}, "unknown NodeBehind [a b]", 0},
		{cluster.Comparison{Errors: map[string]error{"pods": apierrors.NewForbidden(corev1.Resource("pods"), "", errors.New("no"))}}, "", 1},
	} {
		c, got := Cluster{Healthy: true, Nodes: []cluster.NodeStatus{{Node: "a"}, {Node: "b"}}}, ""
		warnings := c.AddComparison(tt.result)
		for _, p := range c.Problems {
			got += fmt.Sprint(p.Severity, " ", p.Code, " ", p.Nodes)
		}
		if got != tt.want || c.Healthy != (tt.want == "") || len(warnings) != tt.wantWarnings {
			t.Errorf("%v: got %q, healthy %t and the warnings %q, want %q and %d warnings", tt.result, got, c.Healthy, warnings, tt.want, tt.wantWarnings)
		}
	}
}

func TestPeerWithoutAgentPodFailsStatus(t *testing.T) {
	report := &agentapi.Report{Ready: true, Peers: []agentapi.Peer{{Node: "b"}, {Node: "deselected"}}, Members: []agentapi.Member{{Node: "never-ran-kith"}}}
	c := Cluster{Healthy: true, Nodes: []cluster.NodeStatus{{Node: "a", Report: report}, {Node: "b"}}}
	if c.CheckMeshIsCovered(); c.Healthy || len(c.Problems) != 1 || c.Problems[0].Object != "node deselected" {
		t.Errorf("got healthy %t and %+v, want one error about the deselected node", c.Healthy, c.Problems)
	}
}

func TestStatusWithoutAnyAgentNamesTheCause(t *testing.T) {
	var c Cluster
	var out strings.Builder
	c.CheckMeshIsCovered()
	if Print(&out, c, time.Now()); !strings.Contains(out.String(), "no agent pod on any node") {
		t.Errorf("want the cause, got\n%s", &out)
	}
}

func TestMissingSettingIsAnErrorUnlessItIsBeingRolledOut(t *testing.T) {
	for strategy, wantHealthy := range map[appsv1.DaemonSetUpdateStrategyType]bool{"OnDelete": false, "RollingUpdate": true} {
		set := &appsv1.DaemonSet{Status: appsv1.DaemonSetStatus{DesiredNumberScheduled: 2, UpdatedNumberScheduled: 1}}
		set.Spec.UpdateStrategy.Type = strategy
		c := Cluster{Healthy: true, Nodes: []cluster.NodeStatus{
			{Node: "old", Report: &agentapi.Report{Ready: true}}, {Node: "new", Report: &agentapi.Report{Ready: true, IgnoresTenantAudit: true}},
		}}
		c.CheckSettings(config.Config{Policy: config.Policy{IgnoreTenantAudit: true}}, set)
		if c.Healthy != wantHealthy || len(c.Problems) != 1 || fmt.Sprint(c.Problems[0].Nodes) != "[old]" {
			t.Errorf("%s: got healthy %t and %+v, want %t and one problem on old", strategy, c.Healthy, c.Problems, wantHealthy)
		}
	}
}

func TestMissingAdmissionPolicyIsAnErrorOnlyIfItConfinesNodes(t *testing.T) {
	for names, wantHealthy := range map[string]bool{"kith-keep-crds kith-widening": true, "kith-keep-crds kith-node": false, "kith-namespace-mode": false} {
		c := Cluster{Healthy: true}
		c.AddMissingAdmissionPolicies(strings.Fields(names))
		if c.Healthy != wantHealthy {
			t.Errorf("without %s: got healthy %t, want %t", names, c.Healthy, wantHealthy)
		}
	}
}
