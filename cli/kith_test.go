package cli

import (
	"bytes"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

func healthyReport(node string) agentapi.Report {
	return agentapi.Report{Node: node, Version: "v1.2.3", Ready: true,
		Device:     agentapi.Device{Name: "kith0", Kind: "kernel", MTU: 1440, Port: 51820, PublicKey: "k="},
		Members:    []agentapi.Member{{Node: node, Address: netip.MustParseAddr("192.0.2.1"), State: agentapi.Alive}},
		Keys:       agentapi.Keys{Generation: 6, Settled: 6},
		Identities: 12, Policies: 3, Audit: agentapi.Audit{Policies: 1}, Subjects: 4, Attachments: 9,
		Apply: agentapi.ApplyStats{Duration: 1234567, Writes: 10, Transactions: 2}}
}

func checkGolden(t *testing.T, path string, got []byte) {
	t.Helper()
	kithtest.Golden(t, path, string(got))
}

// runKith runs the CLI with args and returns its exit code and output. It uses no kubeconfig unless args name one.
func runKith(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	t.Setenv("KUBECONFIG", filepath.Join(t.TempDir(), "absent"))
	t.Setenv("HOME", t.TempDir())
	var out, err bytes.Buffer
	code = console{name: "kith", out: &out, err: &err}.run(t.Context(), args)
	return code, out.String(), err.String()
}

// startFakeAgent serves h on a Unix socket, as the agent does, and returns the socket's path.
func startFakeAgent(t *testing.T, h http.HandlerFunc) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "kith")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	socket := filepath.Join(dir, "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: h}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { _ = server.Close() })
	return socket
}

func statusHandler(r agentapi.Report) http.HandlerFunc {
	return func(w http.ResponseWriter, req *http.Request) {
		if req.Method != http.MethodGet || req.URL.Path != agentapi.StatusPath {
			http.Error(w, "no", http.StatusNotFound)
			return
		}
		_ = json.NewEncoder(w).Encode(r)
	}
}

func TestLocalStatusReflectsAgentHealthInOutputAndExitCode(t *testing.T) {
	unready := healthyReport("n2")
	unready.Ready, unready.Reasons = false, []string{"waits for policies"}
	ready, waiting := startFakeAgent(t, statusHandler(healthyReport("n1"))), startFakeAgent(t, statusHandler(unready))
	conflict := healthyReport("n3")
	conflict.Diagnostics = []agentapi.Problem{{Code: agentapi.CodeRouteConflict, Severity: agentapi.SeverityError, Detail: "a route"}}
	faulty := startFakeAgent(t, statusHandler(conflict))
	broken := startFakeAgent(t, func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "oh\nno", http.StatusTeapot) })
	hanging := startFakeAgent(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	tests := []struct {
		name           string
		args           string
		code           int
		stdout, stderr string
	}{
		{"agent socket does not exist", "--local --socket /nowhere", 1, "", "request to the agent on this node failed: "},
		{"agent returns an HTTP error", "--local --socket " + broken, 1, "", "418 I'm a teapot: oh\n"},
		{"agent does not respond", "--local --request-timeout 50ms --socket " + hanging, 1, "", "deadline exceeded"},
		{"table", "--local --socket " + ready, 0, "kith0 (kernel)", ""},
		{"ready without an update of its own", "--local --socket " + ready, 0, "before restart", ""},
		{"table of a node not ready", "--local --socket " + waiting, 1, "not ready: waits for policies\n  Seen on: n2", ""},
		{"ready with an error", "--local --socket " + faulty, 1, "error RouteConflict: a route", ""},
		{"raw report with an error", "--local -o json --socket " + faulty, 0, "RouteConflict", ""},
		{"matrix", "--local --matrix --socket " + ready, 0, "FROM", ""},
		{"matrix in JSON", "--local --matrix -o json --socket " + ready, 0, "[]", ""},
		{"JSON", "--local -o json --socket " + ready, 0, `"node": "n1"`, ""},
		{"summary", "--local --summary -o json --socket " + ready, 0, `"membersAlive": 1`, ""},
		{"YAML", "--local -o yaml --socket " + ready, 0, "node: n1\n", ""},
		{"no kubeconfig", "--socket " + ready, 0, "kith0 (kernel)", "No kubeconfig found"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			code, stdout, stderr := runKith(t, append([]string{"status"}, strings.Fields(tt.args)...)...)
			if code != tt.code || !strings.Contains(stdout, tt.stdout) || !strings.Contains(stderr, tt.stderr) {
				t.Errorf("code %d, want %d\nstdout:\n%s\nstderr:\n%s", code, tt.code, stdout, stderr)
			}
			if tt.stdout == "" && stdout != "" || tt.stderr == "" && stderr != "" {
				t.Errorf("got output on a stream that should be empty:\n%s%s", stdout, stderr)
			}
		})
	}
}

func TestUsageErrorsExplainTheProblem(t *testing.T) {
	tests := []struct {
		args, stderr string
		code         int
	}{
		{"", "Usage:", 2},
		{"mesh", "Usage:", 2},
		{"statsu", `kith: unknown command "statsu": did you mean status?`, 2},
		{"xyz", `kith: unknown command "xyz": kith --help lists them`, 2},
		{"statsu --matrix", `unknown command "statsu"`, 2},
		{"mesh rotat", `kith mesh: unknown command "rotat": did you mean rotate?`, 2},
		{"status now", `kith status: takes no arguments, got ["now"]`, 2},
		{"status --summary --matrix", "[matrix summary] were all set", 2},
		{"status --local --node n1", "[local node] were all set", 2},
		{"status -o xml", "must be table, json or yaml", 2},
		{"status --request-timeout soon", "--request-timeout soon: must be a duration such as 10s", 2},
		{"status --nothing", "unknown flag: --nothing: kith status --help lists the flags", 2},
		{"status --kubeconfig /nowhere", "choose a cluster with --kubeconfig", 2},
		{"mesh accept", "kith mesh accept: expected one node name, got []", 2},
		{"mesh accept n1 --kubeconfig /nowhere", "read kubeconfig", 1},
		{"gossip rotate --kubeconfig /nowhere", "read kubeconfig", 1},
		{"policy apply", "specify the policies to apply with -f", 2},
		{"policy apply -f x --confirm 1s", "--confirm 1s: must be at least 20s", 2},
		{"policy apply -f -", "prompt needs: add --yes-if-quiet", 2},
		{"completion ksh", "expected bash, zsh, fish, powershell or kubectl", 2},
	}
	for _, tt := range tests {
		code, _, stderr := runKith(t, strings.Fields(tt.args)...)
		if code != tt.code || !strings.Contains(stderr, tt.stderr) {
			t.Errorf("kith %s: code %d, want %d, stderr:\n%s\nlacks %q", tt.args, code, tt.code, stderr, tt.stderr)
		}
	}
	for want, arg0 := range map[string]string{"kith": "/usr/bin/kith", "kubectl kith": "/x/kubectl-kith", "kubectl other": "kubectl-other.exe"} {
		if got := programName(arg0); got != want {
			t.Errorf("%s: name %q, want %q", arg0, got, want)
		}
	}
}

func agentPod(name, node string, created int64, state corev1.ContainerState) corev1.Pod {
	p := corev1.Pod{}
	p.Name = name
	p.Spec.NodeName = node
	p.CreationTimestamp = metav1.Unix(created, 0)
	p.Status.Phase = corev1.PodRunning
	p.Status.ContainerStatuses = []corev1.ContainerStatus{{Name: "agent", State: state}}
	return p
}

var runningState = corev1.ContainerState{Running: &corev1.ContainerStateRunning{}}

// TestStatusExplainsUnresponsiveNodes checks the output of `kith status` for nodes that do not respond, each for a
// different reason.
func TestStatusExplainsUnresponsiveNodes(t *testing.T) {
	waiting := corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "CrashLoopBackOff"}}
	responses := map[string]any{
		"/apis/apps/v1/namespaces/kith-system/daemonsets/kith": map[string]any{"spec": map[string]any{
			"selector": map[string]any{"matchLabels": map[string]any{"app": "kith"}}}},
		"/api/v1/namespaces/kith-system/pods": corev1.PodList{Items: []corev1.Pod{
			agentPod("kith-a", "n1", 1, runningState), agentPod("kith-b", "n2", 1, waiting)}},
		"/api/v1/nodes": corev1.NodeList{Items: []corev1.Node{{ObjectMeta: metav1.ObjectMeta{Name: "n3"}}}},
	}
	kubeconfig := fakeAPIServer(t, http.StatusForbidden, responses)
	code, stdout, stderr := runKith(t, "status", "--kubeconfig", kubeconfig)
	for _, want := range []string{"n1 is not responding: exec in pod kith-a: ", "n2 is not responding: pod kith-b: container agent is waiting: CrashLoopBackOff",
		"n3 is not responding: there is no pod of DaemonSet kith-system/kith on this node"} {
		if code != exitNotReady || !strings.Contains(stdout, want) {
			t.Errorf("code %d, lacks %q:\n%s%s", code, want, stdout, stderr)
		}
	}
	if _, stdout, _ := runKith(t, "status", "--node", "n2", "--kubeconfig", kubeconfig); !strings.Contains(stdout, "n2 is not") || strings.Contains(stdout, "n1") {
		t.Errorf("with --node n2:\n%s", stdout)
	}
	if code, _, stderr := runKith(t, "status", "--node", "n9", "--kubeconfig", kubeconfig); code != exitUsage || !strings.Contains(stderr, "node n9 does not exist") {
		t.Errorf("with an unknown node: code %d, %s", code, stderr)
	}
	delete(responses, "/api/v1/nodes")
	if _, _, stderr := runKith(t, "status", "--kubeconfig", kubeconfig); !strings.Contains(stderr, "missing RBAC permission: list nodes") {
		t.Errorf("without permission to list nodes: %s", stderr)
	}
	clear(responses)
	if code, _, stderr := runKith(t, "status", "--kubeconfig", kubeconfig); code != exitUsage || !strings.Contains(stderr, "missing RBAC permission: get daemonsets.apps in namespace kith-system") {
		t.Errorf("without Kith: code %d, %s", code, stderr)
	}
}

// fakeAPIServer starts an API server that returns responses[path] as JSON, and the HTTP status fallbackStatus for any
// other path. It returns the path of a kubeconfig for that server.
func fakeAPIServer(t *testing.T, fallbackStatus int, responses map[string]any) string {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		response, ok := responses[r.URL.Path]
		if !ok {
			http.Error(w, "not here", fallbackStatus)
			return
		}
		if handler, ok := response.(http.HandlerFunc); ok {
			handler(w, r)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(response)
	}))
	t.Cleanup(server.Close)
	kubeconfig := filepath.Join(t.TempDir(), "config")
	text := "apiVersion: v1\nkind: Config\nclusters: [{name: c, cluster: {server: " + server.URL + "}}]\n" +
		"contexts: [{name: c, context: {cluster: c}}]\ncurrent-context: c\n"
	if err := os.WriteFile(kubeconfig, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return kubeconfig
}

// TestAgentsAreFoundInAnotherNamespace checks that the agents are found if their DaemonSet is not in kith-system, and
// that a cluster with two such DaemonSets is rejected.
func TestAgentsAreFoundInAnotherNamespace(t *testing.T) {
	set := func(namespace string) appsv1.DaemonSet {
		return appsv1.DaemonSet{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: "kith"},
			Spec: appsv1.DaemonSetSpec{Selector: &metav1.LabelSelector{MatchLabels: map[string]string{"app": "kith"}}}}
	}
	responses := map[string]any{
		"/api/v1/namespaces/network/pods": corev1.PodList{},
		"/api/v1/nodes":                   corev1.NodeList{Items: []corev1.Node{{ObjectMeta: metav1.ObjectMeta{Name: "n3"}}}},
	}
	kubeconfig := fakeAPIServer(t, http.StatusNotFound, responses)
	for _, step := range []struct {
		sets []appsv1.DaemonSet
		want string
	}{
		{[]appsv1.DaemonSet{set("network")}, "there is no pod of DaemonSet network/kith on this node"},
		{[]appsv1.DaemonSet{set("network"), set("other")}, "in the namespaces network and other: remove one"},
		{nil, "Kith is not installed in this cluster"},
	} {
		responses["/apis/apps/v1/daemonsets"] = appsv1.DaemonSetList{Items: step.sets}
		if code, stdout, stderr := runKith(t, "status", "--kubeconfig", kubeconfig); code == 0 || !strings.Contains(stdout+stderr, step.want) {
			t.Errorf("code %d, lacks %q:\n%s%s", code, step.want, stdout, stderr)
		}
	}
}

func TestErrorForMissingKubeconfigIncludesSearchedPaths(t *testing.T) {
	code, _, stderr := runKith(t, "status")
	if code != exitUsage || !strings.Contains(stderr, "/absent: set --kubeconfig FILE or $KUBECONFIG") {
		t.Errorf("code %d\n%s", code, stderr)
	}
}

// startShopCluster starts a fake API server with the namespaces shop and den, a pod in each, and a default-deny policy
// in shop. It returns the path of a kubeconfig for that server.
func startShopCluster(t *testing.T) (kubeconfig string) {
	t.Helper()
	space := func(name string) corev1.Namespace { return corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}} }
	in := func(namespace, name, address string) corev1.Pod {
		return corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}, Status: corev1.PodStatus{PodIP: address}}
	}
	list := func(kind string) metav1.TypeMeta { return metav1.TypeMeta{APIVersion: "v1", Kind: kind} }
	pods := []corev1.Pod{in("den", "thief", "10.244.1.2"), in("shop", "api", "10.244.1.3")}
	node := corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n-1"}}
	node.Status.Addresses = []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "192.0.2.1"}}
	service := corev1.Service{ObjectMeta: pods[1].ObjectMeta, Spec: corev1.ServiceSpec{ClusterIP: "10.96.0.7", ExternalIPs: []string{"198.51.100.7", "192.0.2.1"}}}
	return fakeAPIServer(t, http.StatusNotFound, map[string]any{
		"/api/v1/services":             corev1.ServiceList{TypeMeta: list("ServiceList"), Items: []corev1.Service{service}},
		"/api/v1/namespaces":           corev1.NamespaceList{TypeMeta: list("NamespaceList"), Items: []corev1.Namespace{space("den"), space("shop")}},
		"/api/v1/nodes":                corev1.NodeList{TypeMeta: list("NodeList"), Items: []corev1.Node{node}},
		"/api/v1/pods":                 corev1.PodList{TypeMeta: list("PodList"), Items: pods},
		"/api/v1/namespaces/shop/pods": corev1.PodList{TypeMeta: list("PodList"), Items: pods[1:]},
		"/apis/networking.k8s.io/v1/networkpolicies": networkingv1.NetworkPolicyList{
			TypeMeta: metav1.TypeMeta{APIVersion: "networking.k8s.io/v1", Kind: "NetworkPolicyList"},
			Items:    []networkingv1.NetworkPolicy{{ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "closed"}}},
		},
	})
}

// exampleClusterLists returns the objects of testdata/why/cluster.yaml as list responses, keyed by API path.
func exampleClusterLists(t *testing.T) map[string]any {
	t.Helper()
	text, err := os.ReadFile("testdata/why/cluster.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var all struct{ Items []map[string]any }
	if err := yaml.Unmarshal(text, &all); err != nil {
		t.Fatal(err)
	}
	paths := map[string]string{
		"Namespace": "/api/v1/namespaces", "Node": "/api/v1/nodes", "Pod": "/api/v1/pods", "Service": "/api/v1/services", "EndpointSlice": "/apis/discovery.k8s.io/v1/endpointslices",
		"ServiceCIDR":   "/apis/networking.k8s.io/v1/servicecidrs",
		"NetworkPolicy": "/apis/networking.k8s.io/v1/networkpolicies",
	}
	out := map[string]any{}
	for _, o := range all.Items {
		kind := o["kind"].(string)
		list, ok := out[paths[kind]].(map[string]any)
		if !ok {
			list = map[string]any{"apiVersion": o["apiVersion"], "kind": kind + "List", "items": []any{}}
			out[paths[kind]] = list
		}
		list["items"] = append(list["items"].([]any), o)
	}
	return out
}
