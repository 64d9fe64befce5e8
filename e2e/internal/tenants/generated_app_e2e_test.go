//go:build e2e

package tenants

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// generatedApp is a random application in its own namespace. Its pods run `flows app`.
type generatedApp struct {
	seed      int
	namespace string
	admin     user
	nameLabel string // the label key that names a workload
	workloads []generatedWorkload
	taskIsJob bool
	// A new version changes the pods' version label, and a move their node.
	version, moves, runs int
}

type generatedWorkload struct {
	kind, name  string
	port, node  int // port is 0 for a client
	hostNetwork bool
	roles       []string
}

func generateApp(seed int) *generatedApp {
	r := rand.New(rand.NewPCG(uint64(seed), 0))
	pick := func(choices ...string) string { return choices[r.IntN(len(choices))] }
	a := &generatedApp{seed: seed, namespace: fmt.Sprint("seed-", seed), nameLabel: pick("app", "app.kubernetes.io/name", "component"), taskIsJob: r.IntN(2) == 0}
	db := generatedWorkload{kind: "StatefulSet", name: "db", port: 5000 + r.IntN(1000), node: r.IntN(2)}
	api := generatedWorkload{kind: "Deployment", name: "api", port: 8000 + r.IntN(1000), node: r.IntN(2)}
	worker := generatedWorkload{kind: pick("Deployment", "StatefulSet"), name: "worker", node: r.IntN(2)}
	api.roles, worker.roles = []string{fmt.Sprint("pool=db-0.db:", db.port)}, []string{pick("call", "pool") + "=api:80"}
	for _, role := range []string{
		fmt.Sprint("call=", pick(rotatingName, rotatingName+".", "bucket"), ":", externalEchoPort),
		fmt.Sprint("pool=", stableName, ":", externalEchoPort), "call=kubernetes.default:443",
	} {
		client := []*generatedWorkload{&api, &worker}[r.IntN(2)]
		client.roles = append(client.roles, role)
	}
	if r.IntN(2) == 0 {
		api.roles = append(api.roles, "call=api:80")
	}
	ingress := generatedWorkload{kind: "Deployment", name: "ingress", node: r.IntN(2), hostNetwork: true, roles: []string{pick("call", "pool") + "=api:80"}}
	a.workloads = []generatedWorkload{db, api, worker, ingress}
	return a
}

// podSpec returns the fields of a pod's spec that run `flows app` on one of the two nodes.
func podSpec(node int, container string, roles ...string) string {
	return fmt.Sprintf(`nodeName: %s, terminationGracePeriodSeconds: 1, containers: [{name: main, image: %s, args: [app, "%s"], %s}]`,
		shared.Members[node%2].Name, artifacts.FlowsImage, strings.Join(roles, `", "`), container)
}

func (a *generatedApp) manifest() string {
	db, api := a.workloads[0], a.workloads[1]
	objects := []string{}
	service := func(name, spec string) {
		objects = append(objects, fmt.Sprintf("{apiVersion: v1, kind: Service, metadata: {name: %s, namespace: %s}, spec: {%s}}", name, a.namespace, spec))
	}
	service("db", fmt.Sprintf("clusterIP: None, selector: {%s: db}, ports: [{port: %d}]", a.nameLabel, db.port))
	service("api", fmt.Sprintf("selector: {%s: api}, ports: [{port: 80, targetPort: %d}]", a.nameLabel, api.port))
	service("bucket", "type: ExternalName, externalName: "+rotatingName)
	for _, w := range a.workloads {
		roles, container, extra := w.roles, "", ""
		if w.port != 0 {
			roles = append(slices.Clone(roles), fmt.Sprint("serve=:", w.port))
			container = fmt.Sprintf("ports: [{name: main, containerPort: %d}], readinessProbe: {tcpSocket: {port: main}, periodSeconds: 5, timeoutSeconds: 30}", w.port)
		}
		if w.kind == "StatefulSet" {
			extra = ", serviceName: " + w.name
		}
		objects = append(objects, fmt.Sprintf(`apiVersion: apps/v1
kind: %[1]s
metadata: {name: %[2]s, namespace: %[3]s}
spec: {selector: {matchLabels: {%[4]s: %[2]s}}%[5]s, template: {metadata: {labels: {%[4]s: %[2]s, version: v%[6]d, lasting: "true"}},
  spec: {hostNetwork: %[7]t, dnsPolicy: ClusterFirstWithHostNet, %[8]s}}}`,
			w.kind, w.name, a.namespace, a.nameLabel, extra, a.version, w.hostNetwork, podSpec(w.node+a.moves, container, roles...)))
	}
	return "---\n" + strings.Join(objects, "\n---\n")
}

// nextRun returns the manifest of a task that connects to the database once, with labels like Airflow's.
func (a *generatedApp) nextRun() string {
	a.runs++
	labels := fmt.Sprintf("labels: {dag_id: etl, task_id: load, run_id: scheduled__2026-03-0%[1]d, try_number: '%[1]d'}", a.runs)
	spec := "spec: {restartPolicy: Never, " + podSpec(a.seed+a.runs, "", fmt.Sprint("task=db-0.db:", a.workloads[0].port)) + "}"
	metadata := fmt.Sprintf("name: etl-load-%x, namespace: %s", 0x5a3c0+a.runs*7919, a.namespace)
	if a.taskIsJob {
		return fmt.Sprintf("---\n{apiVersion: batch/v1, kind: Job, metadata: {%s}, spec: {backoffLimit: 0, template: {metadata: {%s}, %s}}}", metadata, labels, spec)
	}
	return fmt.Sprintf("---\n{apiVersion: v1, kind: Pod, metadata: {%s, %s}, %s}", metadata, labels, spec)
}

// awaitPods waits until each workload has only its current pod, and every run has succeeded.
func (a *generatedApp) awaitPods(t *testing.T) {
	t.Helper()
	var want []string
	for _, w := range a.workloads {
		want = append(want, fmt.Sprintf("%s v%d %s true", w.name, a.version, shared.Members[(w.node+a.moves)%2].Name))
	}
	want = append(want, slices.Repeat([]string{"Succeeded"}, a.runs)...)
	slices.Sort(want)
	template := `{{range .items}}{{if .metadata.labels.lasting}}{{index .metadata.labels "` + a.nameLabel + `"}} {{.metadata.labels.version}} {{.spec.nodeName}} ` +
		`{{range .status.containerStatuses}}{{.ready}}{{end}}{{else}}{{.status.phase}}{{end}},{{end}}`
	fixture.Poller{Timeout: 2 * fixture.WaitTimeout, Interval: 3 * time.Second}.Require(t, func() error {
		got := strings.Split(strings.TrimSuffix(kubectl(t, "-n", a.namespace, "get", "pods", "-o", "go-template="+template), ","), ",")
		if slices.Sort(got); slices.Contains(got, "Failed") {
			t.Fatalf("%s: a task failed:\n%s", a.namespace, kubectl(t, "-n", a.namespace, "logs", "-l", "dag_id", "--prefix"))
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("%s has the pods %q, want %q", a.namespace, got, want)
		}
		return nil
	})
}

// requestLog counts the successful requests of an application's current pods by workload and role, and lists the
// failed ones.
type requestLog struct {
	successes map[string]int
	failures  []string
}

func (a *generatedApp) requests(t *testing.T) requestLog {
	t.Helper()
	log := requestLog{successes: map[string]int{}}
	for _, w := range a.workloads {
		for _, role := range w.roles {
			log.successes[w.name+" "+role] = 0
		}
	}
	for line := range strings.Lines(kubectl(t, "-n", a.namespace, "logs", "-l", "lasting", "--prefix", "--timestamps", "--tail=-1")) {
		if fields := strings.Fields(line); len(fields) >= 4 && fields[2] == "ok" {
			workload, _, _ := strings.Cut(strings.TrimPrefix(fields[0], "[pod/"), "-")
			log.successes[workload+" "+fields[3]]++
		} else if strings.Contains(line, "FAILED") {
			log.failures = append(log.failures, strings.TrimSpace(line))
		}
	}
	return log
}

// awaitRequests waits until each of the application's requests has succeeded twice more than in before.
func (a *generatedApp) awaitRequests(t *testing.T, before requestLog) (now requestLog) {
	t.Helper()
	fixture.Poller{Timeout: fixture.WaitTimeout, Interval: 3 * time.Second}.Require(t, func() error {
		now = a.requests(t)
		for _, request := range slices.Sorted(maps.Keys(now.successes)) {
			if now.successes[request] < before.successes[request]+2 {
				return fmt.Errorf("%s: %s does not succeed; the failures are:\n%s", a.namespace, request, strings.Join(now.failures, "\n"))
			}
		}
		return nil
	})
	return now
}
