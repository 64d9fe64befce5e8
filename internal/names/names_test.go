package names

import (
	"fmt"
	"strings"
	"testing"
)

func mustParse(t *testing.T, text string) Name {
	t.Helper()
	n, err := Parse(text, Syntax{UnqualifiedKind: Namespace})
	if err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return n
}

func TestParseRecognizesEachForm(t *testing.T) {
	for text, want := range map[string]string{
		"shop": "Namespace shop", "shop/web": "Pod shop/web", "po/web": "Pod web", "svc/pod/db": "Pod svc/pod/db",
		"deploy/web": "Deployment deploy/web", "deployment.apps/web": "Deployment deploy/web", "shop/CronJobs/x": "CronJob shop/cronjob/x",
		"shop/*/web": "workload shop/*/web", "node/n1": "Node node/n1", "db.shop.svc.cluster.local.": "Service shop/svc/db",
		"app=web": "labels app=web", "shop/example.com/a=b": "labels shop/example.com/a=b", "svc/!app": "labels svc/!app",
		"[fd00::1]": "IP fd00::1", "::ffff:10.0.0.1": "IP 10.0.0.1", "10.0.0.0/8": "CIDR 10.0.0.0/8", "*.Example.com.": "domain *.example.com",
	} {
		if n := mustParse(t, text); fmt.Sprint(n.Kind, " ", n) != want {
			t.Errorf("%s: got %s %s, want %s", text, n.Kind, n, want)
		}
	}
}

func TestParseRejectsMalformedNames(t *testing.T) {
	for text, want := range map[string]string{
		"": "use NS/POD", "shop/": "use NS/POD", "a/b/c/d": "use NS/POD", "shop/ingress/x": "the kind must be", "svc/db:80": "port",
		"10.0.0.300": "not an IP address", "10.0.*": "use a CIDR", "10.0.0.0/33": "not a CIDR", "a..b": "not a domain", "a.b?": "not a domain",
		"a=,,": "expected", " ": "empty",
	} {
		if _, err := Parse(text, Syntax{UnqualifiedKind: Namespace}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got error %v, want %q", text, err, want)
		}
	}
}

func TestExistingNamespaceTakesPrecedenceOverKind(t *testing.T) {
	s := Syntax{UnqualifiedKind: Namespace, IsNamespace: func(string) bool { return true }}
	for text, want := range map[string]Kind{"svc/db": Pod, "Service/db": Service, "deployment.apps/web": Deployment, "shop/svc/db": Service} {
		if n, err := Parse(text, s); err != nil || n.Kind != want {
			t.Errorf("%s: got %s and error %v, want %s", text, n.Kind, err, want)
		}
	}
}

func shopCatalog() Catalog {
	web := func(hash string) map[string]string { return map[string]string{"app": "web", "pod-template-hash": hash} }
	return Catalog{
		Objects: []Object{
			{Kind: Namespace, Name: "shop"}, {Kind: Namespace, Name: "empty"}, {Kind: Node, Name: "worker-1"},
			{Kind: Pod, Namespace: "shop", Name: "web-5d9-a", Labels: web("5d9"), Controller: "ReplicaSet/web-5d9"},
			{Kind: Pod, Namespace: "shop", Name: "web-77c-b", Labels: web("77c"), Controller: "Deployment/web"},
			{Kind: Pod, Namespace: "shop", Name: "web-admin-1f-c", Labels: map[string]string{"pod-template-hash": "1f"}, Controller: "ReplicaSet/web-admin-1f"},
			{Kind: Pod, Namespace: "shop", Name: "backup-29000000-d", Controller: "Job/backup-29000000"},
			{Kind: Pod, Namespace: "long", Name: strings.Repeat("x", 56) + "-5abcde", Labels: web("5d9")},
			{Kind: Deployment, Namespace: "shop", Name: "idle"},
		},
		Services: []ServiceSpec{{Namespace: "shop", Name: "front", Selector: map[string]string{"app": "web"}}, {Namespace: "shop", Name: "manual"}},
	}
}

func TestCatalogResolvesPodsOrSuggestsSimilarNames(t *testing.T) {
	long := strings.Repeat("x", 56)
	for text, want := range map[string]string{
		"shop/deploy/web":      "[shop/web-5d9-a shop/web-77c-b]",
		"shop/svc/front":       "[shop/web-5d9-a shop/web-77c-b]",
		"shop/app=web":         "[shop/web-5d9-a shop/web-77c-b]",
		"shop/rs/web-77c":      "[shop/web-77c-b]",
		"deploy/*-admin":       "[shop/web-admin-1f-c]",
		"shop/cj/backup":       "[shop/backup-29000000-d]",
		"long/deploy/" + long:  "[long/" + long + "-5abcde]",
		"shop/deploy/idle":     "shop/deploy/idle has no running pods",
		"shop/svc/manual":      "shop/svc/manual has no running pods",
		"shpo":                 "there is no namespace shpo: did you mean shop?",
		"shpo/deploy/web":      "there is no namespace shpo: did you mean shop?",
		"web":                  "there is no namespace web: did you mean shop/deploy/web?",
		"shop/web":             "there is no pod web in namespace shop: did you mean shop/deploy/web?",
		"shop/deploy/wbe":      "there is no Deployment wbe in namespace shop: did you mean shop/deploy/web?",
		"empty/deploy/web":     "there is no Deployment web in namespace empty: did you mean shop/deploy/web?",
		"shop/svc/frnt":        "there is no Service frnt in namespace shop: did you mean shop/svc/front?",
		"node/worker1":         "there is no node worker1: did you mean node/worker-1?",
		"shop/app=wbe":         "there is no pod with the labels app=wbe in namespace shop: did you mean app=web?",
		"shop/deploy/whatever": "there is no Deployment whatever in namespace shop",
	} {
		pods, err := shopCatalog().Pods(mustParse(t, text))
		got := fmt.Sprint(pods)
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
}

// FuzzParse checks that any text can be parsed and resolved, and that the printed form of a name with a kind has the
// same meaning.
func FuzzParse(f *testing.F) {
	for _, text := range []string{"shop", "svc/db", "svc/po/db", "*/deploy/w*", "a/b in (c)", "[::1]", "10.0.0.0/8", "db.shop.svc", "*.example.com."} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		n, err := Parse(text, Syntax{UnqualifiedKind: Namespace})
		if err != nil {
			return
		}
		if _, err := shopCatalog().Pods(n); err != nil && err.Error() == "" {
			t.Errorf("%q: the error has no message", text)
		}
		if n = n.WithDefaultNamespace("shop"); ParseKind(string(n.Kind)) == "" {
			return
		}
		again, err := Parse(n.String(), Syntax{UnqualifiedKind: Host})
		if err != nil || again.Kind != n.Kind || again.Namespace != n.Namespace || again.Name != n.Name {
			t.Errorf("%q is printed as %q: got %#v and error %v, want %#v", text, n, again, err, n)
		}
	})
}
