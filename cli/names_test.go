package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

const namedManifests = `
{apiVersion: v1, kind: Service, metadata: {namespace: shop, name: db}, spec: {selector: {app: db}, ports: [{port: 80, targetPort: 5432}]}}
---
{apiVersion: v1, kind: Service, metadata: {namespace: shop, name: api}, spec: {selector: {app: api}, ports: [{port: 80, targetPort: http}]}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {namespace: shop, name: api}, spec: {template: {metadata: {labels: {app: api}}, spec: {containers: [{name: c, ports: [{name: http, containerPort: 8080}]}]}}}}
---
{apiVersion: v1, kind: Node, metadata: {name: n1}, status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {namespace: shop, name: db}, spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}], ports: [{port: 5432}]}]}}
`

func TestPolicyCheckAcceptsAllNames(t *testing.T) {
	manifests, _ := writeNamedPods(t, namedPods()[:3], namedManifests)
	for _, tt := range []struct {
		from, to string
		code     int
		want     string
	}{
		{"deploy/web", "svc/db", 0, "allow: shop/web-5d9-x1 (10.244.1.1) → shop/db-0 (10.244.1.2) 5432/TCP"},
		{"deploy/web", "db.shop", 0, "shop/db-0 (10.244.1.2) 5432/TCP"},
		{"deploy/web", "sts/db", 0, "deny: shop/web-5d9-x1 (10.244.1.1) → shop/db-0 (10.244.1.2) 80/TCP"},
		{"app!=db", "db", 0, "allow: shop/web-5d9-x1"},
		{"app!=db", "db", 0, "deny: shop/api"},
		{"node/n1", "shop/svc/api", 0, " 8080/TCP"},
		{"deploy/api", "example.com", 0, "→ example.com"},
		{"deploy/web", "db-0.db.shop.svc.cluster.local", 0, "deny: shop/web-5d9-x1 (10.244.1.1) → shop/db-0"},
		{"deploy/web", "10-244-1-2.shop.pod.cluster.local", 2, "specify the pod or the Service"},
		{"example.com", "deploy/api", 2, "cannot match a source by its domain"},
		{"10.0.0.0/8", "deploy/api", 2, "specify one of them"},
		{"deploy/wbe", "svc/db", 2, "did you mean shop/deploy/web?"},
		{"deploy/web", "shpo/svc/db", 2, "there is no namespace shpo: did you mean shop?"},
		{"node/n2", "svc/db", 2, "did you mean node/n1?"},
	} {
		code, stdout, stderr := runKith(t, "policy", "check", "-f", manifests, "-n", "shop", "--from", tt.from, "--to", tt.to, "--port", "80")
		if code != tt.code || !strings.Contains(stdout+stderr, tt.want) {
			t.Errorf("%s → %s: got code %d, want %d and %q\n%s%s", tt.from, tt.to, code, tt.code, tt.want, stdout, stderr)
		}
	}
	if _, _, stderr := runKith(t, "policy", "check", "-f", manifests, "--from", "shop/job.v1", "--to", "shop/svc/db", "--port", "5432"); !strings.Contains(stderr, "has no port 5432/TCP: use 80/TCP") {
		t.Errorf("with the target port: got %s, want a list of the Service's ports", stderr)
	}
}

func TestPolicySuggestAcceptsAllNames(t *testing.T) {
	manifests, records := writeNamedPods(t, namedPods()[:3], namedManifests)
	for args, want := range map[string]string{
		"-n shop deploy/web svc/db": "db web", "shop/sts/db": "db", "shop/web-5d9-x1": "web", "shop/app=job": "job",
		"-n shop -l app=web": "web", "-A -l app=db": "db", "-A deploy/web": "web",
	} {
		code, stdout, stderr := runKith(t, append([]string{"policy", "suggest", "--egress", "-f", manifests, "--flows", records}, strings.Fields(args)...)...)
		if got := submatches(`app: (\S+)`, stdout); code != 0 || got != want {
			t.Errorf("%s: got %q and code %d, want %q\n%s%s", args, got, code, want, stdout, stderr)
		}
	}
}

func TestConflictingFlagsAndUnsuitableNamesAreRejected(t *testing.T) {
	for args, want := range map[string]string{
		"flows -A -n shop":                            "-A and -n conflict",
		"flows top --denied --verdict allowed":        "--denied and --verdict allowed conflict",
		"flows --local --node n1":                     "--local and --node conflict",
		"flows --local --context prod":                "--local and --context conflict",
		"flows --local -n shop/web":                   "-n shop/web: not the name of a namespace",
		"flows --local -l a=,,":                       "-l a=,,:",
		"flows --local --to 10.0.0.300":               "not an IP address",
		"flows --since 1h --since-time 2026-01-01":    "were all set",
		"flows --since yesterday":                     "must be a duration such as 10m or 7d, or a timestamp",
		"policy dry-run --since 2999-01-01T00:00:00Z": "must not be in the future",
		"policy suggest -A -n shop":                   "-A and -n conflict",
		"policy suggest -l app=web shop":              "-l and names conflict",
		"policy suggest -A shop -f x --flows y":       "-A conflicts with shop",
		"policy suggest 10.0.0.1 -f x --flows y":      "policies select pods",
		"why --local --suggest 10.0.0.1 10.0.0.2:80":  "--local and --suggest conflict",
		"why --local 10.0.0.0/8 10.0.0.2:80":          "one IP address, not a CIDR",
		"why --local --server s 10.0.0.1 10.0.0.2:80": "--local and --server conflict",
		"why --local shop/app=web shop/deploy/api:80": "not a pattern",
	} {
		if code, _, stderr := runKith(t, strings.Fields(args)...); code != exitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: got code %d and %q, want %q", args, code, stderr, want)
		}
	}
}

func TestSinceAcceptsTimestampsAndDays(t *testing.T) {
	record := deniedRecord(0, "n1")
	record.Time = time.Now().Add(-36 * time.Hour).Truncate(time.Second)
	socket := startFakeAgent(t, flowStreamHandler(record))
	for flag, want := range map[string]bool{
		"--since=2d": true, "--since=1d": false, "--since=1d13h": true,
		"--since=" + record.Time.UTC().Format(time.RFC3339):                       true,
		"--since=" + record.Time.Format(time.DateTime):                            true,
		"--since-time=" + record.Time.Add(time.Second).UTC().Format(time.RFC3339): false,
	} {
		if code, stdout, stderr := runKith(t, "flows", "--local", "--socket", socket, flag); code != 0 || strings.Contains(stdout, "→") != want {
			t.Errorf("%s: got code %d, want a record: %t\n%s%s", flag, code, want, stdout, stderr)
		}
	}
}

func TestServerFlagNeedsNoKubeconfig(t *testing.T) {
	var authorization atomic.Value
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		authorization.Store(r.Header.Get("Authorization"))
		http.Error(w, "no", http.StatusForbidden)
	}))
	defer server.Close()
	socket := startFakeAgent(t, flowStreamHandler(deniedRecord(7, "n1"))) // must not be used as a fallback
	_, stdout, stderr := runKith(t, "flows", "--socket", socket, "-s", server.URL, "--insecure-skip-tls-verify", "--token", "secret")
	if got := authorization.Load(); got != "Bearer secret" || stdout != "" {
		t.Errorf("got authorization %v, want the token\n%s%s", got, stdout, stderr)
	}
}

func TestNamesAreCompletedInEachCommand(t *testing.T) {
	list := func(names ...string) any {
		var items []any
		for _, name := range names {
			items = append(items, map[string]any{"metadata": map[string]string{"name": name}})
		}
		return map[string]any{"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadataList", "items": items}
	}
	// The user may read only the namespace shop.
	kubeconfig := fakeAPIServer(t, http.StatusForbidden, map[string]any{
		"/apis/apps/v1/namespaces/shop/deployments": list("api", "web"), "/api/v1/namespaces/shop/services": list("db"),
	})
	for _, command := range []string{"why", "flows --from", "flows --pod", "flows --workload", "flows top --to", "policy check --to", "policy suggest"} {
		for prefix, want := range map[string]string{
			"deploy/w": "deploy/web\n:4\n", "shop/svc/": "shop/svc/db\n:4\n", "shop/dep": "shop/deploy/\n:6\n", "sv": "svc/\n:6\n",
		} {
			words := strings.Fields(command)
			flags := len(words)
			if strings.HasPrefix(words[flags-1], "--") {
				flags--
			}
			args := slices.Concat([]string{"__complete"}, words[:flags], []string{"--kubeconfig", kubeconfig, "-n", "shop"}, words[flags:], []string{prefix})
			if _, stdout, stderr := runKith(t, args...); stdout != want {
				t.Errorf("%s %s: got %q, want %q\n%s", command, prefix, stdout, want, stderr)
			}
		}
	}
}

func TestNamespaceUserCanNameWorkloads(t *testing.T) {
	user := " -n shop --kubeconfig " + startTenantCluster(t, new(shopHistory()))
	checkOutput(t, "flows top --verdict allowed --from cronjob/backup"+user, exitReady, "shop/CronJob/backup", "!Deployment/web")
	checkOutput(t, "flows top --verdict allowed --pod deploy/web --to *.example.com"+user, exitReady, "pay.example.com:443", "!API server")
	checkOutput(t, "flows top --verdict allowed -l app=web --to data/sts/db"+user, exitReady, "data/StatefulSet/db:5432", "!backup")
	for _, name := range []string{"api-server", "default/svc/kubernetes", "kith.network/peer=api-server"} {
		checkOutput(t, "flows top --verdict allowed --to "+name+user, exitReady, "API server", "!pay.example.com", "!not checked")
	}
	checkOutput(t, "policy dry-run --delete default-deny"+user, exitUsage, "use NS/default-deny")
	checkOutput(t, "flows"+user, exitUsage, "use kith flows top")
	checkOutput(t, "flows top --to elsewhere/deploy/api"+user, exitReady, "not checked whether it exists", "!there is no")
	checkOutput(t, "flows top --from shop/web-5d9f-x7"+user, exitUsage, "cannot be filtered by --from shop/web-5d9f-x7")
	checkOutput(t, "policy suggest deploy/web"+user, exitReady, "app: web", "!name: backup")
	checkOutput(t, "policy matrix --from deploy/web --to deploy/web --ports 80 -o list"+user, exitReady, "shop/web-5d9f-x7")
	checkOutput(t, "policy check --from deploy/wbe --to deploy/web --port 80"+user, exitUsage, "may not exist", "did you mean shop/deploy/web?")
}

func TestWhySuggestsSimilarNames(t *testing.T) {
	pod := `{"metadata": {"namespace": "shop", "name": "api"}, "status": {"podIP": "10.244.1.3"}}`
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		items := map[string]string{"/api/v1/namespaces/shop/pods": pod, "/api/v1/namespaces": `{"metadata": {"name": "shop"}}`}[r.URL.Path]
		switch {
		case r.URL.Path == "/api/v1/namespaces/shpo", strings.HasSuffix(r.URL.Path, "/kubernetes"):
			http.NotFound(w, r)
		case strings.Contains(r.Header.Get("Accept"), "PartialObjectMetadataList"):
			fmt.Fprintf(w, `{"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadataList", "items": [%s]}`, items)
		case strings.HasSuffix(r.URL.Path, "/networkpolicies"):
			fmt.Fprint(w, `{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicyList", "items": []}`)
		default:
			fmt.Fprintf(w, `{"items": [%s]}`, items)
		}
	}))
	defer server.Close()
	checkOutput(t, "why shop/api shop/aip:80 --server "+server.URL, exitUsage, "pod shop/aip: not found: did you mean shop/api?")
	checkOutput(t, "why shop/api shpo/deploy/web:80 --server "+server.URL, exitUsage, "there is no namespace shpo: did you mean shop?")
}
