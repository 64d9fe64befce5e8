package trace

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/policy/why"
)

// objectServer lists the objects of the example cluster by namespace and selectors.
type objectServer struct {
	Items     []unstructured.Unstructured
	only      string // the one namespace that may be read, if set
	listedAll atomic.Bool
}

func (s *objectServer) client(t *testing.T) *cluster.Client {
	text, err := os.ReadFile("../../testdata/why/cluster.yaml")
	if err == nil {
		err = yaml.Unmarshal(text, s)
	}
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	k, err := cluster.New(&rest.Config{Host: server.URL, QPS: -1}, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func (s *objectServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, scoped, _ := strings.Cut(r.URL.Path, "/namespaces/")
	namespace, _, _ := strings.Cut(scoped, "/")
	byLabel, _ := labels.Parse(r.FormValue("labelSelector"))
	byField := fields.ParseSelectorOrDie(r.FormValue("fieldSelector"))
	switch {
	case !strings.Contains(r.URL.Path, "/v1/"):
		http.NotFound(w, r)
		return
	case s.only != "" && namespace != s.only:
		http.Error(w, "", http.StatusForbidden)
		return
	case r.URL.Path == "/api/v1/pods" && byField.Empty():
		s.listedAll.Store(true)
	}
	w.Header().Set("Content-Type", "application/json")
	items := []any{}
	for _, o := range s.Items {
		if o.GetKind() == "Namespace" && o.GetName() == scoped {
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
		}
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"apiVersion": "v1", "kind": "List", "items": items})
}

func printed(r why.Result, err error) string {
	if err != nil {
		return err.Error()
	}
	var out strings.Builder
	Print(&out, r)
	return out.String()
}

// TestSelectionIsEnough: the selected objects give the same result as the whole cluster, without a list of all pods.
func TestSelectionIsEnough(t *testing.T) {
	server := new(objectServer)
	k := server.client(t)
	planned := func(_ cluster.Snapshot, j why.Journey, err error) string {
		return printed(j.Arrive(make([]why.Answer, len(j.Asks())), time.Time{}), err)
	}
	for _, from := range []string{"deploy/web", "den/thief", "svc/api", "node/node-1", "10.244.2.7", "203.0.113.7"} {
		for _, to := range []string{"api-0:8080", "svc/api:80", "api.shop:80", "svc/late", "node/node-1:30080", "10.244.2.7:8080", "10.244.2.99:80", "10.96.0.99:80"} {
			q, err := Parse(from, to, "shop")
			if err != nil {
				t.Fatal(err)
			}
			want := planned(planPermitted(t.Context(), k, q))
			server.listedAll.Store(false)
			if got := planned(plan(t.Context(), k, q)); got != want || server.listedAll.Load() {
				t.Errorf("%s → %s (listed all pods: %v):\n%s\nwant\n%s", from, to, server.listedAll.Load(), got, want)
			}
		}
	}
}

// TestNamespaceAdmin: a user who may read one namespace gets the verdict of its policies, and the missing permissions.
func TestNamespaceAdmin(t *testing.T) {
	k := (&objectServer{only: "shop"}).client(t)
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
		r, err := Run(t.Context(), k, q)
		got := printed(r.Result, err)
		if !strings.HasPrefix(got, tt.sign) || !strings.Contains(got, tt.want) || !strings.Contains(got, "missing RBAC permission") || strings.Contains(got, "✓") {
			t.Errorf("%s → %s: want %s and %q:\n%s", tt.from, tt.to, tt.sign, tt.want, got)
		}
	}
}
