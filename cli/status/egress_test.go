package status

import (
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

func TestStatusShowsEachNodesGatewayAndNodesThatLackTheObject(t *testing.T) {
	sources := kithtest.Addrs("192.0.2.10")
	var nodes []cluster.NodeStatus
	for node, gateways := range map[string][]agentapi.EgressGateway{
		"healthy": {{Name: "billing", Accepted: true, Available: true, Node: "edge", Sources: sources, Pods: 2}},
		"partial": {{Name: "billing", Accepted: true, Node: "edge", Sources: sources, Pods: 1}},
		"cut-off": {{Name: "billing", Accepted: true, Node: "edge"}},
		"older":   nil,
	} {
		r := healthyReport(node)
		r.EgressGateways = gateways
		nodes = append(nodes, cluster.NodeStatus{Node: node, Report: new(r.Summarize())})
	}
	status := New(nodes)
	got := strings.Join(strings.Fields(printToString(status, time.Time{})), " ")
	for _, want := range []string{
		"billing edge 192.0.2.10 2 healthy", "billing edge (degraded) 192.0.2.10 1 partial", "billing unavailable - 0 cut-off", "EgressGatewayNotEnforced",
	} {
		if !strings.Contains(got, want) || status.Healthy {
			t.Errorf("want an unhealthy status with %q, got:\n%s", want, got)
		}
	}
}

func TestGatewayIsUnusedOnlyIfNoNodeHasItsPods(t *testing.T) {
	var nodes []cluster.NodeStatus
	for pods, node := range []string{"a", "b"} {
		nodes = append(nodes, cluster.NodeStatus{Node: node, Report: &agentapi.Report{
			Ready: true, Summary: &agentapi.Summary{Members: 2},
			EgressGateways: []agentapi.EgressGateway{{Name: "typo", Accepted: true}, {Name: "used", Accepted: true, Pods: pods}},
		}})
	}
	if got := New(nodes); len(got.Problems) != 1 || got.Problems[0].Object != "EgressGateway typo" || !got.Healthy {
		t.Errorf("got %+v, want one warning about typo", got.Problems)
	}
	if got := New(nodes[:1]).Problems; len(got) > 0 {
		t.Errorf("with one of two nodes: got %+v, want no problem", got)
	}
}
