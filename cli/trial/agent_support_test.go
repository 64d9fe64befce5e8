package trial

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"testing"
	"time"

	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
)

type fixedReports struct {
	nodes []cluster.NodeStatus
	err   error
}

func (r fixedReports) ExecReports(context.Context, cluster.ReportDetail, ...string) ([]cluster.NodeStatus, error) {
	return r.nodes, r.err
}

func TestSameNamespacePeerNeedsSupportOnEveryNode(t *testing.T) {
	rules := &policy.Rules{{AllPorts: true, Peers: []policy.Peer{{OwnNamespace: true}}}}
	ingress := policy.Policy{Name: "floor", Tier: policy.Baseline, Ingress: rules}
	egress := policy.Policy{Name: "floor", Tier: policy.Admin, Egress: rules}
	namespaced := policy.Policy{Namespace: "shop", Name: "web", Ingress: rules}
	current := cluster.NodeStatus{Node: "a", Report: &agentapi.Report{Version: "v0.8.0", SupportsSameNamespace: true}}
	old := cluster.NodeStatus{Node: "b", Report: &agentapi.Report{Version: "v0.8.0"}}
	refused := cluster.NodeStatus{Node: "c", Error: "pods/exec is forbidden"}
	reportsOf := func(nodes ...cluster.NodeStatus) fixedReports { return fixedReports{nodes: nodes} }
	for _, tc := range []struct {
		name    string
		policy  policy.Policy
		reports fixedReports
		want    string
	}{
		{"current agents", ingress, reportsOf(current), ""},
		{"a NetworkPolicy", namespaced, reportsOf(old, refused), ""},
		{"an old agent and ingress", ingress, reportsOf(current, old), "first upgrade Kith on b"},
		{"an old agent and egress", egress, reportsOf(current, old), "first upgrade Kith on b"},
		{"no access to an agent", ingress, reportsOf(current, refused), "the agents on c could not be asked (pods/exec is forbidden)"},
		{"both obstacles", ingress, reportsOf(old, refused), "upgrade Kith on b; the agents on c"},
		{"no list of agents", ingress, fixedReports{err: errors.New("no DaemonSet")}, "no DaemonSet"},
	} {
		if err := checkSameNamespaceSupport(t.Context(), tc.reports, []policy.Policy{tc.policy}); !errorMatches(err, tc.want) {
			t.Errorf("%s: got %v, want %q", tc.name, err, tc.want)
		}
	}
}

// TestDownNodePreventsEveryWriteOfASameNamespacePolicy covers a node that a trial of other policies would skip.
func TestDownNodePreventsEveryWriteOfASameNamespacePolicy(t *testing.T) {
	const floor = `{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: floor}, spec: {tier: Baseline, priority: 1,
  subject: {namespaces: {}}, ingress: [{action: Accept, from: [{namespaces: {matchLabels: {kith.network/peer: same-namespace}}}]}]}}`
	responses := map[string]string{
		"kith": `{"apiVersion": "apps/v1", "kind": "DaemonSet", "spec": {"selector": {"matchLabels": {"app": "kith"}}}}`,
		"pods": `{"apiVersion": "v1", "kind": "PodList"}`,
		"nodes": `{"apiVersion": "v1", "kind": "NodeList",
			"items": [{"metadata": {"name": "down"}, "status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}]}`,
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			t.Errorf("got the request %s %s, want only reads", r.Method, r.URL)
		}
		response, exists := responses[path.Base(r.URL.Path)]
		if !exists {
			http.NotFound(w, r)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, response)
	}))
	defer server.Close()
	client, err := cluster.New(&rest.Config{Host: server.URL}, time.Minute)
	file := filepath.Join(t.TempDir(), "floor.yaml")
	if err := errors.Join(err, os.WriteFile(file, []byte(floor), 0o600)); err != nil {
		t.Fatal(err)
	}
	outcome, err := Run(t.Context(), client, Options{Source: manifest.Source{Paths: []string{file}}, Duration: time.Minute, Out: io.Discard, Err: io.Discard})
	if want := "the agents on down could not be asked"; outcome != Unchanged || !errorMatches(err, want) {
		t.Errorf("got the outcome %d and %v, want %d and %q", outcome, err, Unchanged, want)
	}
}
