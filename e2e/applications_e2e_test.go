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

// sampleApps holds the sample applications of policy/least/testdata/applications.txt, which the tests of policy/least
// check against the reference evaluator.
type staged struct {
	workloads []*stagedWorkload
	asks      []stagedAsk
	services  map[string]netip.Addr // ClusterIPs by namespace/name
	outside   reach.Pod
}

// sampleWorkload is a workload of pause pods. The test process connects and serves from their network namespaces.
type stagedWorkload struct {
	space, kind, name string
	replicas          int
	labels            map[string]string
	ports             []object
	service           uint16 // target port of the workload's Service, or 0 if it has none
	pods              []reach.Pod
}

// sampleConnection is a connection between two workloads (namespace/name) or addresses. A one-off connection is made
// only once.
type stagedAsk struct {
	from, to string
	at       reach.Port
	odd      bool
}

// outsidePort is the port of the external host. It replaces every external address and port in the sample applications.
var outsidePort = reach.Port{Number: 8080, Protocol: "TCP"}

type object = map[string]any

// intruderApp describes a pod in a namespace for which no policies are suggested.
const intruder = "intruder Pod/thief 1 run=thief\nintruder/thief > three-tiers-0/db:5432 1 odd"

// loadSampleApps instantiates count applications. It cycles through the templates, and uses the next variant in each
// cycle.
func stageApplications(t *testing.T, count int) *staged {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(filepath.Dir(shared.builder.Module), "policy", "least", "testdata", "applications.txt"))
	if err != nil {
		t.Fatal(err)
	}
	s := &staged{outside: reach.Pod{Name: "outside", End: &window.End{Address: shared.OutsideAddresses()[0]}}}
	shapes := strings.Split(string(text), "\n\n")[1:]
	for i := range count {
		name, lines, _ := strings.Cut(shapes[i%len(shapes)], "\n")
		form := i / len(shapes)
		s.read(t, form, strings.NewReplacer(
			"NS", fmt.Sprintf("%s-%d", strings.ReplaceAll(name, " ", "-"), form), " N ", " 1 ", "PORT", "http",
			"LABEL", []string{"app", "app.kubernetes.io/name", "k8s-app"}[form%3],
		).Replace(lines))
	}
	s.read(t, 0, intruder)
	return s
}

func (s *staged) read(t *testing.T, form int, lines string) {
	t.Helper()
	for line := range strings.Lines(lines) {
		words := strings.Fields(line)
		if words[1] != ">" {
			s.add(t, form, words)
			continue
		}
		colon := strings.LastIndexByte(words[2], ':')
		number, protocol, _ := strings.Cut(words[2][colon+1:]+"/TCP", "/")
		ask := stagedAsk{words[0], words[2][:colon], reach.Port{Number: uint16(stagedNumber(t, number)), Protocol: strings.TrimSuffix(protocol, "/TCP")}, words[len(words)-1] == "odd"}
		if s.workload(ask.from) == nil || ask.to == "kube-system/coredns" && ask.at.Number != 53 || slices.Contains(s.asks, ask) {
			continue // skip connections from nodes, and to CoreDNS's metrics port, which this cluster lacks
		}
		s.asks = append(s.asks, ask)
		if to := s.workload(ask.to); to != nil && to.name == "api" && to.service == 0 {
			to.service = ask.at.Number
		}
	}
}

func (s *staged) add(t *testing.T, form int, words []string) {
	t.Helper()
	if s.workload(words[0]+words[1][strings.IndexByte(words[1], '/'):]) != nil {
		return // shared by several applications, and already added
	}
	w := &stagedWorkload{space: words[0], replicas: 1, labels: map[string]string{}}
	w.kind, w.name, _ = strings.Cut(words[1], "/")
	switch {
	case w.kind == "DaemonSet":
		w.replicas = len(shared.Members)
	case form == 0 && w.kind != "Deployment":
		w.replicas = min(2, stagedNumber(t, words[2]))
	}
	for _, word := range words[3:] {
		key, value, _ := strings.Cut(word, "=")
		if number, err := strconv.Atoi(value); err == nil {
			w.ports = append(w.ports, object{"name": key, "containerPort": number})
		} else {
			w.labels[key] = value
		}
	}
	s.workloads = append(s.workloads, w)
}

func stagedNumber(t *testing.T, text string) int {
	t.Helper()
	n, err := strconv.Atoi(text)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// findWorkload returns the workload with the given namespace/name, or nil.
func (s *staged) workload(name string) *stagedWorkload {
	for _, w := range s.workloads {
		if w.String() == name {
			return w
		}
	}
	return nil
}

func (w *stagedWorkload) String() string { return w.space + "/" + w.name }

// namespace returns the workload's namespace, prefixed to be unique in the cluster.
func (w *stagedWorkload) namespace() string { return "app-" + w.space }

// ownsPod reports whether the named pod in the workload's namespace belongs to the workload.
func (w *stagedWorkload) has(pod string) bool {
	ends := 1
	if w.kind == "Deployment" || w.kind == "CronJob" {
		ends = 2
	}
	for range ends {
		pod = pod[:max(0, strings.LastIndexByte(pod, '-'))]
	}
	return pod == w.name
}

// manifests returns the workload and its Service as YAML documents.
func (w *stagedWorkload) manifests(t *testing.T) string {
	t.Helper()
	var text strings.Builder
	write := func(version, kind, name string, more object) {
		more["apiVersion"], more["kind"] = version, kind
		more["metadata"] = object{"namespace": w.namespace(), "name": name, "labels": w.labels}
		b, err := json.Marshal(more)
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(&text, "---\n%s\n", b)
	}
	pod := object{"terminationGracePeriodSeconds": 0, "automountServiceAccountToken": false, "containers": []object{{"name": "pause", "image": artifacts.PauseImage, "ports": w.ports}}}
	spec := object{"selector": object{"matchLabels": w.labels}, "template": object{"metadata": object{"labels": w.labels}, "spec": pod}}
	switch w.kind {
	case "Pod": // bare pods, as a Kubernetes operator creates them
		for i := range w.replicas {
			write("v1", "Pod", fmt.Sprintf("%s-%d", w.name, i), object{"spec": pod})
		}
	case "Job", "CronJob":
		pod["restartPolicy"] = "Never"
		delete(spec, "selector")
		for i := range w.replicas {
			name := w.name
			if w.kind == "CronJob" {
				name += fmt.Sprintf("-2839123%d", i) // the CronJob controller's naming scheme
			}
			write("batch/v1", "Job", name, object{"spec": spec})
		}
	case "StatefulSet":
		spec["serviceName"], spec["podManagementPolicy"] = w.name, "Parallel"
		fallthrough
	case "Deployment":
		spec["replicas"] = w.replicas
		fallthrough
	default:
		write("apps/v1", w.kind, w.name, object{"spec": spec})
	}
	if w.service != 0 {
		write("v1", "Service", w.name, object{"spec": object{"selector": w.labels, "ports": []object{{"port": 80, "targetPort": w.service}}}})
	}
	return text.String()
}

// start creates the pods and starts servers in them. It works in batches, so that no pod waits long for its network.
func (s *staged) start(ctx context.Context, t *testing.T) {
	t.Helper()
	known := watchPods(ctx, t)
	spaces, manifests := "", []string{}
	for _, space := range s.spaces() {
		spaces += emptySpace(space, "{}")
	}
	tiersApply(ctx, t, spaces)
	for _, w := range s.workloads {
		if w.kind == "Pod" {
			waitServiceAccounts(ctx, t, w.namespace())
		}
		manifests = append(manifests, w.manifests(t))
	}
	const few = 40
	pods, expected := [][]string{}, 0
	for from := 0; from < len(manifests); from += few {
		to := min(from+few, len(manifests))
		tiersApply(ctx, t, strings.Join(manifests[from:to], ""))
		for _, w := range s.workloads[from:to] {
			expected += w.replicas
		}
		for pods = s.running(ctx, t); len(pods) < expected; pods = s.running(ctx, t) {
			time.Sleep(time.Second)
		}
		t.Logf("%d pods run", len(pods))
	}
	for _, p := range pods {
		i := slices.IndexFunc(s.workloads, func(w *stagedWorkload) bool { return w.namespace() == p[0] && w.has(p[1]) })
		s.workloads[i].pods = append(s.workloads[i].pods, known.answer(ctx, t, p[0]+"/"+p[1], p[2], s.ports()))
	}
	s.services = map[string]netip.Addr{}
	for line := range strings.Lines(kubectl(ctx, t, "get", "services", "-A", "-o", `jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.name} {.spec.clusterIP}{"\n"}{end}`)) {
		name, ip, _ := strings.Cut(strings.TrimSpace(line), " ")
		if a, err := netip.ParseAddr(ip); err == nil {
			s.services[name] = a
		}
	}
}

// runningPods returns the namespace, name and IP of each running pod. It returns none if the API server is too busy to
// respond.
func (s *staged) running(ctx context.Context, t *testing.T) (pods [][]string) {
	t.Helper()
	all, err := shared.Kubectl(ctx, "get", "pods", "-A", "--field-selector=status.phase=Running", "-o", `jsonpath={range .items[*]}{.metadata.namespace} {.metadata.name} {.status.podIP}{"\n"}{end}`)
	if ctx.Err() != nil {
		t.Fatalf("not all pods run in time: %v", err)
	}
	for line := range strings.Lines(all) {
		if words := strings.Fields(line); len(words) == 3 && slices.Contains(s.spaces(), words[0]) {
			pods = append(pods, words)
		}
	}
	return pods
}

func (s *staged) spaces() (all []string) {
	for _, w := range s.workloads {
		if !slices.Contains(all, w.namespace()) {
			all = append(all, w.namespace())
		}
	}
	return all
}

// serverPorts returns every port that is used on any workload. All pods listen on all of these ports, so that only a
// policy can block one.
func (s *staged) ports() (all []reach.Port) {
	for _, ask := range s.asks {
		if s.workload(ask.to) != nil && !slices.Contains(all, ask.at) {
			all = append(all, ask.at)
		}
	}
	return all
}

// pathsFor expands a connection to the paths from each client pod to each server pod and to the server's Service.
func (s *staged) ways(ask stagedAsk) (all []reach.Way) {
	var to []reach.Way
	service := func(name string, port uint16, protocol string) {
		to = append(to, reach.Way{To: reach.Pod{Name: name, End: &window.End{Address: s.services[name]}}, At: reach.Port{Number: port, Protocol: protocol}})
	}
	asked := s.workload(ask.to)
	switch {
	case asked != nil:
		for _, p := range asked.pods {
			to = append(to, reach.Way{To: p, At: ask.at})
		}
		if asked.service == ask.at.Number {
			service(asked.namespace()+"/"+asked.name, 80, "TCP")
		}
	case ask.to == "kube-system/coredns":
		service("kube-system/kube-dns", ask.at.Number, ask.at.Protocol)
	case ask.at.Number == 6443:
		service("default/kubernetes", 443, "TCP")
	case strings.HasPrefix(ask.to, "node-"):
		node := shared.Members[len(shared.Members)-1]
		to = append(to, reach.Way{To: reach.Pod{Name: node.Name, End: &window.End{Address: node.Addresses[0]}}, At: ask.at})
	default:
		to = append(to, reach.Way{To: s.outside, At: outsidePort})
	}
	for _, from := range s.workload(ask.from).pods {
		for _, w := range to {
			if w.From = from; from.End != w.To.End {
				all = append(all, w)
			}
		}
	}
	return all
}
