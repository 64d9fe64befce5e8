//go:build e2e

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/reach"
	"github.com/kithnet/kith/e2e/window"
)

// sampleApps holds the sample applications described in policy/suggest/testdata/applications.txt. The unit tests of
// policy/suggest use the same file.
type sampleApps struct {
	workloads    []*sampleWorkload
	connections  []sampleConnection
	clusterIPs   map[string]netip.Addr // ClusterIPs by namespace/name
	externalHost reach.Pod
}

// sampleWorkload is a workload of pause pods. The test process connects and serves from their network namespaces.
type sampleWorkload struct {
	baseNamespace, kind, name string
	replicas                  int
	labels                    map[string]string
	ports                     []jsonObject
	servicePort               uint16 // target port of the workload's Service, or 0 if it has none
	pods                      []reach.Pod
}

// sampleConnection is a connection between two workloads (namespace/name) or addresses. A one-off connection is made
// only once.
type sampleConnection struct {
	from, to string
	port     reach.Port
	oneOff   bool
}

// outsidePort is the port on which the test's external host listens. That host and port stand in for every external
// destination of the sample applications.
var outsidePort = reach.Port{Number: 8080, Protocol: "TCP"}

type jsonObject = map[string]any

// intruderApp describes, in the format of applications.txt, a pod that connects once to an application's database. The
// test requests no policy suggestions for that pod's namespace.
const intruderApp = "intruder Pod/thief 1 run=thief\nintruder/thief > three-tiers-0/db:5432 1 odd"

// loadSampleApps instantiates count applications from the templates in applications.txt. When the templates run out, it
// starts over with other namespaces and another label key.
func loadSampleApps(t *testing.T, count int) *sampleApps {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(sharedCluster.RepoRoot, "policy", "suggest", "testdata", "applications.txt"))
	if err != nil {
		t.Fatal(err)
	}
	s := &sampleApps{externalHost: reach.Pod{Name: "outside", Endpoint: &window.Endpoint{Address: sharedCluster.OutsideAddresses()[0]}}}
	templates := strings.Split(string(text), "\n\n")[1:]
	for i := range count {
		name, lines, _ := strings.Cut(templates[i%len(templates)], "\n")
		variant := i / len(templates)
		s.parseTemplate(t, variant, strings.NewReplacer(
			"NS", fmt.Sprintf("%s-%d", strings.ReplaceAll(name, " ", "-"), variant), " N ", " 1 ", "PORT", "http",
			"LABEL", []string{"app", "app.kubernetes.io/name", "k8s-app"}[variant%3],
		).Replace(lines))
	}
	s.parseTemplate(t, 0, intruderApp)
	return s
}

func (s *sampleApps) parseTemplate(t *testing.T, variant int, lines string) {
	t.Helper()
	for line := range strings.Lines(lines) {
		words := strings.Fields(line)
		if words[1] != ">" {
			s.addWorkload(t, variant, words)
			continue
		}
		colon := strings.LastIndexByte(words[2], ':')
		number, protocol, _ := strings.Cut(words[2][colon+1:]+"/TCP", "/")
		conn := sampleConnection{words[0], words[2][:colon], reach.Port{Number: uint16(mustAtoi(t, number)), Protocol: strings.TrimSuffix(protocol, "/TCP")}, words[len(words)-1] == "odd"}
		if s.findWorkload(conn.from) == nil || conn.to == "kube-system/coredns" && conn.port.Number != 53 || slices.Contains(s.connections, conn) {
			continue // skip connections from nodes, and to CoreDNS's metrics port, which this cluster lacks
		}
		s.connections = append(s.connections, conn)
		if to := s.findWorkload(conn.to); to != nil && to.name == "api" && to.servicePort == 0 {
			to.servicePort = conn.port.Number
		}
	}
}

func (s *sampleApps) addWorkload(t *testing.T, variant int, words []string) {
	t.Helper()
	if s.findWorkload(words[0]+words[1][strings.IndexByte(words[1], '/'):]) != nil {
		return // several applications share this workload, and an earlier one has added it
	}
	w := &sampleWorkload{baseNamespace: words[0], replicas: 1, labels: map[string]string{}}
	w.kind, w.name, _ = strings.Cut(words[1], "/")
	switch {
	case w.kind == "DaemonSet":
		w.replicas = len(sharedCluster.Members)
	case variant == 0 && w.kind != "Deployment":
		w.replicas = min(2, mustAtoi(t, words[2]))
	}
	for _, word := range words[3:] {
		key, value, _ := strings.Cut(word, "=")
		if number, err := strconv.Atoi(value); err == nil {
			w.ports = append(w.ports, jsonObject{"name": key, "containerPort": number})
		} else {
			w.labels[key] = value
		}
	}
	s.workloads = append(s.workloads, w)
}

func mustAtoi(t *testing.T, text string) int {
	t.Helper()
	n, err := strconv.Atoi(text)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// findWorkload returns the workload with the given namespace/name, or nil.
func (s *sampleApps) findWorkload(name string) *sampleWorkload {
	for _, w := range s.workloads {
		if w.String() == name {
			return w
		}
	}
	return nil
}

func (w *sampleWorkload) String() string { return w.baseNamespace + "/" + w.name }

// namespace returns the workload's namespace, prefixed to be unique in the cluster.
func (w *sampleWorkload) namespace() string { return "app-" + w.baseNamespace }

// ownsPod reports whether the named pod in the workload's namespace belongs to the workload.
func (w *sampleWorkload) ownsPod(pod string) bool {
	suffixes := 1
	if w.kind == "Deployment" || w.kind == "CronJob" {
		suffixes = 2
	}
	for range suffixes {
		pod = pod[:max(0, strings.LastIndexByte(pod, '-'))]
	}
	return pod == w.name
}

// manifests returns the workload and its Service as YAML documents.
func (w *sampleWorkload) manifests(t *testing.T) string {
	t.Helper()
	var text strings.Builder
	write := func(version, kind, name string, more jsonObject) {
		more["apiVersion"], more["kind"] = version, kind
		more["metadata"] = jsonObject{"namespace": w.namespace(), "name": name, "labels": w.labels}
		b, err := json.Marshal(more)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(&text, "---\n%s\n", b)
	}
	pod := jsonObject{"terminationGracePeriodSeconds": 0, "automountServiceAccountToken": false, "containers": []jsonObject{{"name": "pause", "image": artifacts.PauseImage, "ports": w.ports}}}
	spec := jsonObject{"selector": jsonObject{"matchLabels": w.labels}, "template": jsonObject{"metadata": jsonObject{"labels": w.labels}, "spec": pod}}
	switch w.kind {
	case "Pod": // pods without a built-in controller, as a Kubernetes operator would create
		for i := range w.replicas {
			write("v1", "Pod", fmt.Sprintf("%s-%d", w.name, i), jsonObject{"spec": pod})
		}
	case "Job", "CronJob":
		pod["restartPolicy"] = "Never"
		delete(spec, "selector")
		for i := range w.replicas {
			name := w.name
			if w.kind == "CronJob" {
				// the CronJob controller appends a timestamp to the names of its Jobs
				name += fmt.Sprintf("-2839123%d", i)
			}
			write("batch/v1", "Job", name, jsonObject{"spec": spec})
		}
	case "StatefulSet":
		spec["serviceName"], spec["podManagementPolicy"] = w.name, "Parallel"
		fallthrough
	case "Deployment":
		spec["replicas"] = w.replicas
		fallthrough
	default:
		write("apps/v1", w.kind, w.name, jsonObject{"spec": spec})
	}
	if w.servicePort != 0 {
		write("v1", "Service", w.name, jsonObject{"spec": jsonObject{"selector": w.labels, "ports": []jsonObject{{"port": 80, "targetPort": w.servicePort}}}})
	}
	return text.String()
}

// start creates the pods and starts servers in them. It works in batches, so that no pod waits long for its network.
func (s *sampleApps) start(ctx context.Context, t *testing.T) {
	t.Helper()
	known := watchPodNetns(ctx, t)
	namespaces, manifests := "", []string{}
	for _, ns := range s.namespaces() {
		namespaces += namespaceYAML(ns, "{}")
	}
	applyYAML(ctx, t, namespaces)
	for _, w := range s.workloads {
		if w.kind == "Pod" {
			waitServiceAccounts(ctx, t, w.namespace())
		}
		manifests = append(manifests, w.manifests(t))
	}
	const batchSize = 40
	pods, expected := [][]string{}, 0
	for from := 0; from < len(manifests); from += batchSize {
		to := min(from+batchSize, len(manifests))
		applyYAML(ctx, t, strings.Join(manifests[from:to], ""))
		for _, w := range s.workloads[from:to] {
			expected += w.replicas
		}
		for pods = s.runningPods(ctx, t); len(pods) < expected; pods = s.runningPods(ctx, t) {
			time.Sleep(time.Second)
		}
		t.Logf("%d pods run", len(pods))
	}
	for _, p := range pods {
		i := slices.IndexFunc(s.workloads, func(w *sampleWorkload) bool { return w.namespace() == p[0] && w.ownsPod(p[1]) })
		s.workloads[i].pods = append(s.workloads[i].pods, known.serveInPod(ctx, t, p[0]+"/"+p[1], p[2], s.serverPorts()))
	}
	s.clusterIPs = map[string]netip.Addr{}
	for line := range strings.Lines(kubectl(ctx, t, "get", "services", "-A", "-o", `jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.name} {.spec.clusterIP}{"\n"}{end}`)) {
		name, ip, _ := strings.Cut(strings.TrimSpace(line), " ")
		if a, err := netip.ParseAddr(ip); err == nil {
			s.clusterIPs[name] = a
		}
	}
}

// runningPods returns the namespace, name and IP of each running pod. It returns none if the API server is too busy to
// respond.
func (s *sampleApps) runningPods(ctx context.Context, t *testing.T) (pods [][]string) {
	t.Helper()
	all, err := sharedCluster.Kubectl(ctx, "get", "pods", "-A", "--field-selector=status.phase=Running", "-o", `jsonpath={range .items[*]}{.metadata.namespace} {.metadata.name} {.status.podIP}{"\n"}{end}`)
	if ctx.Err() != nil {
		t.Fatalf("not all pods run in time: %v", err)
	}
	for line := range strings.Lines(all) {
		if words := strings.Fields(line); len(words) == 3 && slices.Contains(s.namespaces(), words[0]) {
			pods = append(pods, words)
		}
	}
	return pods
}

func (s *sampleApps) namespaces() (all []string) {
	for _, w := range s.workloads {
		if !slices.Contains(all, w.namespace()) {
			all = append(all, w.namespace())
		}
	}
	return all
}

// serverPorts returns every port that is used on any workload. All pods listen on all of these ports, so that only a
// policy can block one.
func (s *sampleApps) serverPorts() (all []reach.Port) {
	for _, conn := range s.connections {
		if s.findWorkload(conn.to) != nil && !slices.Contains(all, conn.port) {
			all = append(all, conn.port)
		}
	}
	return all
}

// pathsFor expands a connection between workloads to individual paths (source, destination and port): from each client
// pod to each server pod, and to the server's Service.
func (s *sampleApps) pathsFor(conn sampleConnection) (all []reach.Path) {
	var to []reach.Path
	service := func(name string, port uint16, protocol string) {
		to = append(to, reach.Path{To: reach.Pod{Name: name, Endpoint: &window.Endpoint{Address: s.clusterIPs[name]}}, Port: reach.Port{Number: port, Protocol: protocol}})
	}
	server := s.findWorkload(conn.to)
	switch {
	case server != nil:
		for _, p := range server.pods {
			to = append(to, reach.Path{To: p, Port: conn.port})
		}
		if server.servicePort == conn.port.Number {
			service(server.namespace()+"/"+server.name, 80, "TCP")
		}
	case conn.to == "kube-system/coredns":
		service("kube-system/kube-dns", conn.port.Number, conn.port.Protocol)
	case conn.port.Number == 6443:
		service("default/kubernetes", 443, "TCP")
	case strings.HasPrefix(conn.to, "node-"):
		node := sharedCluster.Members[len(sharedCluster.Members)-1]
		to = append(to, reach.Path{To: reach.Pod{Name: node.Name, Endpoint: &window.Endpoint{Address: node.Addresses[0]}}, Port: conn.port})
	default:
		to = append(to, reach.Path{To: s.externalHost, Port: outsidePort})
	}
	for _, from := range s.findWorkload(conn.from).pods {
		for _, w := range to {
			if w.From = from; from.Endpoint != w.To.Endpoint {
				all = append(all, w)
			}
		}
	}
	return all
}
