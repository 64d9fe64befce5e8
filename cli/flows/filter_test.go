package flows

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/policy/flow"
)

// shopResolver returns a resolver for a cluster with the namespace shop. Requests for other objects get otherStatus,
// except that lists are empty if it is 404.
func shopResolver(t *testing.T, otherStatus int) lookup.Resolver {
	t.Helper()
	items := map[string]string{
		"/api/v1/namespaces":                        `{"metadata":{"name":"shop"}}`,
		"/api/v1/namespaces/shop/pods":              `{"metadata":{"namespace":"shop","name":"db-0","labels":{"app":"db"}}}`,
		"/apis/apps/v1/namespaces/shop/deployments": `{"metadata":{"namespace":"shop","name":"web"}}`,
		"/api/v1/namespaces/shop/services":          `{"metadata":{"namespace":"shop","name":"db"},"spec":{"selector":{"app":"db"},"clusterIP":"10.96.0.5","ports":[{"port":5432}]}}`,
	}
	if otherStatus == http.StatusForbidden {
		delete(items, "/api/v1/namespaces")
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		isNamespace := strings.HasPrefix(r.URL.Path, "/api/v1/namespaces/") && strings.Count(r.URL.Path, "/") == 4
		switch {
		case r.URL.Path == "/api/v1/namespaces/shop":
			fmt.Fprint(w, `{}`)
		case isNamespace || otherStatus != http.StatusNotFound && !strings.Contains(r.URL.Path, "/namespaces/shop/"):
			http.Error(w, "no", otherStatus)
		case strings.Contains(r.Header.Get("Accept"), "PartialObjectMetadataList"):
			fmt.Fprintf(w, `{"apiVersion":"meta.k8s.io/v1","kind":"PartialObjectMetadataList","items":[%s]}`, items[r.URL.Path])
		default:
			fmt.Fprintf(w, `{"items":[%s]}`, items[r.URL.Path])
		}
	}))
	t.Cleanup(server.Close)
	client, err := cluster.New(&rest.Config{Host: server.URL}, 0)
	if err != nil {
		t.Fatal(err)
	}
	return lookup.Resolver{Client: client, Namespace: "shop"}
}

// shopRecords returns records whose Node is a label for the tests.
func shopRecords() (all []flow.Record) {
	pod := func(namespace, name string, labels map[string]string) flow.Endpoint {
		return flow.Endpoint{Address: netip.MustParseAddr("10.244.1.1"), Owner: &flow.Owner{Namespace: namespace, Pod: name, Labels: labels, Workload: flow.InferWorkload(name, labels)}}
	}
	web := func(namespace, name, hash string) flow.Endpoint {
		return pod(namespace, name+"-"+hash+"-x", map[string]string{"app": name, "pod-template-hash": hash})
	}
	db := pod("shop", "db-0", map[string]string{"app": "db"})
	for i, r := range []flow.Record{
		{Node: "old", Source: web("shop", "web", "5d9"), Destination: db},
		{Node: "new", Source: web("shop", "web", "77c"), Destination: flow.Endpoint{Address: netip.MustParseAddr("10.96.0.5"), Port: 5432}},
		{Node: "admin", Source: web("shop", "web-admin", "1f"), Destination: flow.Endpoint{Address: netip.MustParseAddr("203.0.113.7"), Domain: "api.example.com"}},
		{Node: "other", Source: web("deleted", "web", "5d9"), Destination: flow.Endpoint{Address: netip.MustParseAddr("fd00::1"), Owner: &flow.Owner{Node: "n1"}}},
		{Node: "svc", Source: pod("svc", "cache", nil), Destination: pod("shop", "gone", nil)},
	} {
		r.Time = time.Unix(int64(i+1), 0)
		all = append(all, r)
	}
	return all
}

// strictAgent answers a query as an agent does: it rejects unknown fields, and the forms of names that only the CLI
// knows.
func strictAgent(q flow.Query, onRecord func(flow.Record) error) error {
	var fields map[string]any
	text, _ := json.Marshal(q)
	_ = json.Unmarshal(text, &fields)
	for field := range fields {
		if !slices.Contains(strings.Fields("since last follow verdict audit not namespace pod from to port protocol policy workload"), field) {
			return fmt.Errorf("unknown field %s", field)
		}
	}
	for _, s := range slices.Concat(q.From, q.To) {
		if first, _, hasSlash := strings.Cut(s, "/"); strings.HasPrefix(s, "[") || hasSlash && strings.HasSuffix(first, ".apps") {
			return fmt.Errorf("unknown selector %s", s)
		}
	}
	matches, err := q.Matcher()
	if err != nil {
		return err
	}
	return each(q.Newest(slices.DeleteFunc(shopRecords(), func(r flow.Record) bool { return !matches(&r) })), onRecord)
}

func from(names ...string) View { return View{Query: flow.Query{Filter: flow.Filter{From: names}}} }
func to(names ...string) View   { return View{Query: flow.Query{Filter: flow.Filter{To: names}}} }
func with(f flow.Filter) View   { return View{Query: flow.Query{Filter: f}} }

func TestNamesSelectRecordsWithTheAgentsSelectors(t *testing.T) {
	r := shopResolver(t, http.StatusNotFound)
	for _, tt := range []struct {
		view View
		want string
	}{
		{from("deploy/web"), "old new"},
		{from("deployment.apps/web"), "old new"},
		{from("*/deploy/web"), "old new other"},
		{from("rs/web-77c", "deleted"), "new other"},
		{from("svc/cache"), "svc"},
		{from("svc/db"), ""},
		{to("svc/db"), "old new"},
		{to("db.shop.svc.cluster.local"), "old new"},
		{to("*.example.com", "shop/gone"), "admin svc"},
		{to("node/n1"), "other"},
		{to("[fd00::1]"), "other"},
		{with(flow.Filter{Pod: "svc/db"}), "old new"},
		{with(flow.Filter{Pod: "pod/db-0"}), "old"},
		{with(flow.Filter{Workload: "deploy/web"}), "old new other"},
		{with(flow.Filter{Workload: "shop/web", Pod: "db-0"}), "old"},
		{with(flow.Filter{From: []string{"deploy/web"}, Not: true}), "admin other svc"},
		{with(flow.Filter{Namespace: "shop", Workload: "web", Not: true}), "admin other svc"},
		{View{Labels: "app in (web, db)"}, "old new other"},
		{View{Labels: "app=web", Query: flow.Query{Filter: flow.Filter{Namespace: "shop"}}}, "old new"},
		{View{Query: flow.Query{Last: 1, Filter: flow.Filter{From: []string{"deploy/web"}}}}, "new"},
		{View{Query: flow.Query{Last: 1, Follow: true, Filter: flow.Filter{From: []string{"deploy/web"}}}}, "new"},
	} {
		var got []string
		err := tt.view.Resolve(t.Context(), r)
		if err == nil {
			err = tt.view.streamSelected(strictAgent, func(r flow.Record) error { got = append(got, r.Node); return nil })
		}
		if err != nil || strings.Join(got, " ") != tt.want {
			t.Errorf("%+v %s: got %q and error %v, want %q", tt.view.Query, tt.view.Labels, got, err, tt.want)
		}
	}
}

func TestOnlyNamesThatAreNowhereAreMissing(t *testing.T) {
	admin, tenant := shopResolver(t, http.StatusNotFound), shopResolver(t, http.StatusForbidden)
	for _, tt := range []struct {
		resolver lookup.Resolver
		view     View
		want     string
	}{
		{admin, from("shop/gone"), ""},
		{admin, to("deleted/deploy/web"), ""},
		{admin, with(flow.Filter{Namespace: "deleted", Port: 1}), ""},
		{admin, with(flow.Filter{Workload: "web-admin"}), ""},
		{admin, from("198.51.100.1", "example.org"), ""},
		{admin, with(flow.Filter{Namespace: "shpo"}), "-n shpo: there is no namespace shpo: did you mean shop?"},
		{admin, from("shop", "shpo/deploy/web"), "--from shpo/deploy/web: there is no namespace shpo: did you mean shop?"},
		{admin, from("shop/web"), "--from shop/web: there is no pod web in namespace shop: did you mean shop/deploy/web?"},
		{admin, to("svc/bd"), "--to svc/bd: there is no Service bd in namespace shop: did you mean shop/svc/db?"},
		{admin, to("node/n2"), "--to node/n2: there is no node n2"},
		{admin, View{Labels: "app=nothing"}, "-l app=nothing: there is no pod with the labels app=nothing"},
		{admin, with(flow.Filter{Policy: "shop/closed"}), "--policy shop/closed: there is no policy shop/closed"},
		{tenant, from("deploy/wbe"), "--from deploy/wbe: there is no Deployment wbe in namespace shop: did you mean shop/deploy/web?"},
		{tenant, from("data", "data/deploy/x", "data/svc/x", "node/n2", "app=x"), ""},
		{lookup.Resolver{}, from("deploy/wbe"), ""},
	} {
		tt.view.Err = &strings.Builder{}
		if err := tt.view.Resolve(t.Context(), tt.resolver); err != nil {
			t.Fatal(err)
		}
		tt.view.filter.confirmBySearch(func(q flow.Query) (all []flow.Record) {
			if err := strictAgent(q, func(r flow.Record) error { all = append(all, r); return nil }); err != nil {
				t.Error(err)
			}
			return all
		})
		got := ""
		if err := tt.view.filter.missingNames(); err != nil {
			got = err.Error()
		}
		if got != tt.want {
			t.Errorf("%+v: got %q, want %q", tt.view.Query, got, tt.want)
		}
	}
}

func TestFollowWaitsForPodsButNotForServices(t *testing.T) {
	r := shopResolver(t, http.StatusNotFound)
	for name, wantError := range map[string]bool{"deploy/later": false, "later": false, "svc/later": true} {
		v, warnings := from(name), &strings.Builder{}
		if err := v.Resolve(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		if err := v.filter.prepareToFollow(warnings); (err != nil) != wantError || strings.Contains(warnings.String(), "matches nothing yet") == wantError {
			t.Errorf("%s: got error %v and warnings %q, want an error: %t", name, err, warnings, wantError)
		}
	}
}
