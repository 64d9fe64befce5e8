package whycmd

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/policy/why"
)

// objectServer is a fake API server that lists the objects of the example cluster by namespace and selectors.
type objectServer struct {
	Items            []unstructured.Unstructured
	allowedNamespace string // if set, the only namespace that may be read
	listedAllPods    atomic.Bool
	forbidWorkloads  bool         // forbids reading workloads, as the ClusterRole kith-policy-reader does
	podsSent         atomic.Int64 // number of full Pod objects served, not counting metadata-only lists
}

func (s *objectServer) client(t *testing.T) *cluster.Client {
	text, err := os.ReadFile("../testdata/why/cluster.yaml")
	if err == nil {
		err = yaml.Unmarshal(text, s)
	}
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	client, err := cluster.New(&rest.Config{Host: server.URL, QPS: -1}, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	return client
}

func (s *objectServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, scoped, _ := strings.Cut(r.URL.Path, "/namespaces/")
	namespace, _, _ := strings.Cut(scoped, "/")
	byLabel, _ := labels.Parse(r.FormValue("labelSelector"))
	byField := fields.ParseSelectorOrDie(r.FormValue("fieldSelector"))
	onlyMetadata := strings.Contains(r.Header.Get("Accept"), "as=PartialObjectMetadataList")
	list := map[string]any{}
	switch {
	case !strings.Contains(r.URL.Path, "/v1/"):
		http.NotFound(w, r)
		return
	case s.allowedNamespace != "" && namespace != s.allowedNamespace, s.forbidWorkloads && strings.HasPrefix(r.URL.Path, "/apis/apps/"):
		http.Error(w, "", http.StatusForbidden)
		return
	case r.URL.Path == "/api/v1/pods" && byField.Empty() && !onlyMetadata:
		s.listedAllPods.Store(true)
	}
	w.Header().Set("Content-Type", "application/json")
	items := []any{}
	for _, o := range s.Items {
		if o.GetKind() == "Namespace" && o.GetName() == scoped || o.GetKind() == "DaemonSet" && scoped == "kith-system/daemonsets/kith" {
			_ = json.NewEncoder(w).Encode(o.Object)
			return
		}
		set := fields.Set{}
		for _, need := range byField.Requirements() {
			set[need.Field], _, _ = unstructured.NestedString(o.Object, strings.Split(need.Field, ".")...)
		}
		resource, _ := meta.UnsafeGuessKindToResource(o.GroupVersionKind())
		if resource.Resource == path.Base(r.URL.Path) && (namespace == "" || namespace == o.GetNamespace()) && byField.Matches(set) && byLabel.Matches(labels.Set(o.GetLabels())) {
			items = append(items, o.Object)
			list["apiVersion"], list["kind"] = o.GetAPIVersion(), o.GetKind()+"List"
		}
	}
	switch {
	case onlyMetadata:
		list["apiVersion"], list["kind"] = "meta.k8s.io/v1", "PartialObjectMetadataList"
	case len(items) == 0:
		list["apiVersion"], list["kind"] = "v1", "List"
	case list["kind"] == "PodList":
		s.podsSent.Add(int64(len(items)))
	}
	list["items"] = items
	_ = json.NewEncoder(w).Encode(list)
}

func formatResult(r why.Result, err error) string {
	if err != nil {
		return err.Error()
	}
	var out strings.Builder
	Print(&out, r)
	return out.String()
}

// forEachQuery calls visit with a `kith why` query for each combination of endpoint kinds (pod, workload, Service,
// node, IP), including names that do not exist.
func forEachQuery(t *testing.T, visit func(name string, q why.Query)) {
	for _, from := range []string{"deploy/web", "den/thief", "svc/api", "node/node-1", "10.244.2.7", "203.0.113.7", "thief"} {
		for _, to := range []string{
			"api-0:8080", "svc/api:80", "api.shop:80", "svc/late", "node/node-1:30080", "10.244.2.7:8080", "10.244.2.99:80", "10.96.0.99:80",
			"sts/api:8080", "shop/web:80", "shop/nobody:80", "den/api-0:80", "den/svc/api:80", "den/deploy/web:80", "deploy/none:80", "node/none:80",
		} {
			q, err := Parse(from, to, "shop")
			if err != nil {
				t.Fatal(err)
			}
			visit(from+" → "+to, q)
		}
	}
}

func formatPlan(_ cluster.Snapshot, trace why.Trace, err error) string {
	return formatResult(trace.Complete(make([]why.Response, len(trace.Requests())), time.Time{}), err)
}

// webDeployment returns a Deployment that owns a pod of the example cluster.
func webDeployment() unstructured.Unstructured {
	return unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "apps/v1", "kind": "Deployment", "metadata": map[string]any{"namespace": "shop", "name": "web"},
		"spec": map[string]any{"selector": map[string]any{"matchLabels": map[string]any{"app": "web"}}},
	}}
}

// TestTraceWithOnlyRelevantObjectsMatchesTraceWithFullCluster checks that a trace that reads only the relevant objects
// gives the same result or error as one that reads the whole cluster, and that it never lists all pods.
func TestTraceWithOnlyRelevantObjectsMatchesTraceWithFullCluster(t *testing.T) {
	for _, server := range []*objectServer{{}, {forbidWorkloads: true}} {
		client := server.client(t)
		server.Items = append(server.Items, webDeployment())
		forEachQuery(t, func(name string, q why.Query) {
			want := formatPlan(findPathInPermittedObjects(t.Context(), client, q))
			server.listedAllPods.Store(false)
			if got := formatPlan(findPath(t.Context(), client, q)); got != want || server.listedAllPods.Load() {
				t.Errorf("%s (listed all pods: %v):\n%s\nwant\n%s", name, server.listedAllPods.Load(), got, want)
			}
		})
	}
}

// TestUnrelatedPodsAreNotRead checks that unrelated pods, even in the same namespace, do not increase the number of
// pods that a trace reads.
func TestUnrelatedPodsAreNotRead(t *testing.T) {
	podsRead := func(unrelated int) map[string]int64 {
		server, counts := new(objectServer), map[string]int64{}
		client := server.client(t)
		server.Items = append(server.Items, webDeployment())
		for i := range unrelated {
			server.Items = append(server.Items, unstructured.Unstructured{Object: map[string]any{
				"apiVersion": "v1", "kind": "Pod", "spec": map[string]any{"nodeName": "node-9"},
				"metadata": map[string]any{"namespace": []string{"shop", "den", "kith-system"}[i%3], "name": fmt.Sprint("other-", i)},
			}})
		}
		server.Items = append(server.Items, unstructured.Unstructured{Object: map[string]any{
			"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": map[string]any{"namespace": "kith-system", "name": "kith"},
			"spec": map[string]any{"selector": map[string]any{"matchExpressions": []any{map[string]any{"key": "x", "operator": "DoesNotExist"}}}},
		}})
		forEachQuery(t, func(name string, q why.Query) {
			_, _ = Run(t.Context(), client, q) // only the number of pods read matters here
			counts[name] = server.podsSent.Swap(0)
		})
		return counts
	}
	if diff := cmp.Diff(podsRead(0), podsRead(30)); diff != "" {
		t.Error(diff)
	}
}

// TestNamespaceAdminGetsPartialVerdict checks that a user who may read only one namespace gets the verdict of its
// policies, and a list of the missing permissions.
func TestNamespaceAdminGetsPartialVerdict(t *testing.T) {
	client := (&objectServer{allowedNamespace: "shop"}).client(t)
	for _, tt := range []struct{ from, to, sign, want string }{
		{"shop/deploy/web", "shop/api-0:443", "✗", "shop/api-from-web"},
		{"shop/deploy/web", "shop/svc/api:80", "?", "the policies allow it, but node node-1 was not checked"},
		{"shop/deploy/web", "shop/svc/late", "✗", "no ready endpoint"},
		{"den/thief", "shop/api-0:8080", "✗", "shop/api-from-web"},
		{"shop/deploy/web", "den/thief:80", "?", "you may not read namespace den"},
		{"10.244.1.77", "shop/api-0:8080", "?", "may belong to a pod, Service or node that you may not read"},
		{"shop/deploy/web", "den/svc/loot:80", "missing", "list services in namespace den"},
	} {
		q, err := Parse(tt.from, tt.to, "default")
		if err != nil {
			t.Fatal(err)
		}
		r, err := Run(t.Context(), client, q)
		got := formatResult(r.Result, err)
		if !strings.HasPrefix(got, tt.sign) || !strings.Contains(got, tt.want) || !strings.Contains(got, "missing RBAC permission") || strings.Contains(got, "✓") {
			t.Errorf("%s → %s: want %s and %q:\n%s", tt.from, tt.to, tt.sign, tt.want, got)
		}
	}
}
