package suggestcmd

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/suggest"
)

// snapshotWithout returns the snapshot of an empty cluster, for a user who may not list a core resource cluster-wide.
func snapshotWithout(t *testing.T, resource string) cluster.Snapshot {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/api/v1/"+resource:
			http.Error(w, "denied", http.StatusForbidden)
		case r.FormValue("limit") == "":
			http.NotFound(w, r)
		default:
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprint(w, `{"apiVersion": "v1", "kind": "List", "items": []}`)
		}
	}))
	defer server.Close()
	client, err := cluster.New(&rest.Config{Host: server.URL}, 0)
	if err != nil {
		t.Fatal(err)
	}
	snapshot, err := client.Snapshot(t.Context(), "shop")
	if err != nil {
		t.Fatal(err)
	}
	return snapshot
}

// threeClientsOfWeb returns connections to shop/web from all three known workloads of the namespace jobs.
func threeClientsOfWeb() (in Input) {
	in.Cluster.Namespaces = []identity.Namespace{{Name: "shop"}, {Name: "jobs"}}
	ip := netip.MustParseAddr("10.42.0.1")
	addPod := func(namespace, app string) flow.Endpoint {
		ip = ip.Next()
		labels := map[string]string{"app": app}
		in.Cluster.Pods = append(in.Cluster.Pods, identity.Pod{Namespace: namespace, Name: app, Labels: labels, Addresses: []netip.Addr{ip}})
		return flow.Endpoint{Address: ip, Port: 80, Owner: &flow.Owner{Namespace: namespace, Pod: app, Labels: labels}}
	}
	web := addPod("shop", "web")
	for _, app := range []string{"backup", "export", "report"} {
		in.Traffic.Records = append(in.Traffic.Records, flow.Record{
			Direction: flow.Ingress, Verdict: flow.Allowed, Protocol: "TCP", Source: addPod("jobs", app), Destination: web,
			Count: 100, FinalStats: &flow.FinalStats{Answered: true},
		})
	}
	return in
}

func TestSelectorWidthDependsOnPermissionsAndNotOnWording(t *testing.T) {
	for _, tt := range []struct {
		forbidden, wording string
		wantNarrow         bool
	}{
		{"pods", "a reworded note", true},
		{"nodes", "pods in other namespaces", false},
	} {
		snapshot, in := snapshotWithout(t, tt.forbidden), threeClientsOfWeb()
		snapshot.MissingPermissions = []string{tt.wording}
		in.noteMissingAccess(snapshot, []string{"shop"})
		question := suggest.Request{Targets: []suggest.Target{{Namespace: "shop"}}, Directions: []policy.Direction{policy.Ingress}}
		_, text, err := in.Generate(question, "yaml")
		if err != nil || len(text) == 0 {
			t.Fatalf("got %q and the error %v, want a policy", text, err)
		}
		if narrow := strings.Contains(string(text), "app: backup"); narrow != tt.wantNarrow {
			t.Errorf("without %s: got a selector per client: %t, want %t\n%s", tt.forbidden, narrow, tt.wantNarrow, text)
		}
	}
}
