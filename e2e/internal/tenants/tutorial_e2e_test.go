//go:build e2e

package tenants

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// tutorialDatabase accepts a single connection, and stores what it receives. Its arguments are the image and the node.
const tutorialDatabase = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: db, namespace: orders-data}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      nodeName: %[2]s
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: %[1]s, command: [sh, -c, "sleep 9999 | busybox nc -l -p 5432 > /received"]}]
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: orders-data}
spec: {selector: {app: db}, ports: [{port: 5432}]}
`

// tutorialApplication logs the result of each request that it makes. Its arguments are the image, the node of the API
// server, and another node.
const tutorialApplication = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: orders}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      nodeName: %[3]s
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: %[1]s
        ports: [{name: http, containerPort: 8080}]
        command:
        - sh
        - -c
        - |
          httpd -p 8080 -h /etc
          while :; do (while sleep 1; do echo query || exit; done) | busybox nc db.orders-data 5432; done &
          while sleep 1; do
            timeout 30 wget -O /dev/null http://kubernetes.default:443/ 2>&1 | grep -q 400 && echo ok api || echo FAILED api
            timeout 30 wget -qO /dev/null http://pay.example.com.:8080/ && echo ok domain || echo FAILED domain
          done
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: orders}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: http}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: frontend, namespace: orders}
spec:
  selector: {matchLabels: {app: frontend}}
  template:
    metadata: {labels: {app: frontend}}
    spec:
      nodeName: %[2]s
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: %[1]s
        command: [sh, -c, "while sleep 1; do timeout 30 wget -qO /dev/null http://web/hostname && echo ok web || echo FAILED web; done"]
`

// tutorial runs the commands of docs/policy/tutorial.md as the admin of the namespace orders.
type tutorial struct {
	admin user
	dir   string
	page  fixture.Page
}

// TestTutorialEnforcesDefaultDenyWithoutBreakingConnections follows the manual's tutorial with only the admin role in
// one namespace. All agents restart after the application has opened its only connection to the database.
func TestTutorialEnforcesDefaultDenyWithoutBreakingConnections(t *testing.T) {
	addresses := serveExternalDomains(t, "pay.example.com", "tracker.example.com")
	startTutorialApplication(t)
	tu := tutorial{admin: namespaceUser(t, "orders", "admin"), dir: t.TempDir(), page: fixture.ReadPage(t, "docs/policy/tutorial.md")}
	failuresAtStart := awaitTutorialRequests(t)

	tu.admin.awaitTop(t, []string{"--verdict", "allowed"}, "pay.example.com:8080", "API server:", "orders-data/Deployment/db:5432", "orders/Deployment/web:8080")
	restartAgents(t)
	tu.admin.awaitHistoryVerified(t, time.Now())
	awaitTutorialRequests(t)
	fixture.CheckContains(t, tu.run(t, 1), "Source: the traffic history, covering", "pay.example.com:8080")
	checkAgentsAloneReportRestart(t)

	tu.run(t, 2)
	suggested, err := os.ReadFile(filepath.Join(tu.dir, "policies", "allow.yaml"))
	fixture.Must(t, err)
	t.Logf("allow.yaml:\n%s", suggested)
	fixture.CheckContains(t, string(suggested), "kith.network/peer: api-server", "kith.network/domain: pay.example.com", "port: 5432")
	if strings.Contains(string(suggested), "ipBlock") {
		t.Error("the policies contain an IP")
	}
	denyOnly := namespaceUser(t, "orders", "view").cli(t).RunKith(1, "policy", "dry-run", "-f", filepath.Join(tu.dir, "policies", "default-deny.yaml"))
	fixture.CheckContains(t, denyOnly, "Would be denied:", "orders/web → orders-data/db 5432/TCP", "orders/web → pay.example.com 8080/TCP")
	fixture.CheckContains(t, tu.run(t, 3), "No recorded connection is affected.", "Minor gaps:", "the agent was restarting", "Not checked, for lack of permission")

	tu.run(t, 4)
	awaitTutorialDenial(t, "orders", "web", "http://tracker.example.com.:8080/")
	awaitTutorialDenial(t, "orders", "frontend", fmt.Sprintf("http://%s:8080/", addresses["pay.example.com"]))
	awaitTutorialDenial(t, "orders-data", "db", "http://web.orders/hostname")
	tu.admin.awaitTop(t, nil, "tracker.example.com:8080", "orders-data/Deployment/db")
	fixture.CheckContains(t, tu.run(t, 5), "PolicyDenied", "denied at ingress")
	checkDenialsAreCounted(t)
	if failures := awaitTutorialRequests(t); failures != failuresAtStart {
		t.Errorf("%d wanted requests failed:\n%s", failures-failuresAtStart, tutorialLogs(t))
	}
}

func startTutorialApplication(t *testing.T) {
	t.Helper()
	shared.For(t).AwaitTerminatingNamespaces() // two tests use these namespaces
	createNamespace(t, "orders")
	createNamespace(t, "orders-data")
	controlPlane, worker := shared.Members[0].Name, shared.Members[1].Name
	shared.For(t).MustApply(fmt.Sprintf(tutorialDatabase, artifacts.BusyboxImage, controlPlane))
	awaitPods(t, "orders-data")
	shared.For(t).MustApply(fmt.Sprintf(tutorialApplication, artifacts.BusyboxImage, controlPlane, worker))
	kubectl(t, "-n", "orders", "wait", "--for=condition=Available", "deployments", "--all", fmt.Sprint("--timeout=", fixture.WaitTimeout))
}

// run runs the commands of one step, which must all succeed, and returns their output.
func (tu tutorial) run(t *testing.T, step int) string {
	t.Helper()
	const prelude = `code=0; kith() { "$KITH" --request-timeout=1m "$@" || code=$?; }; kubectl() { "$KUBECTL" "$@" || code=$?; }` + "\n"
	script := strings.Join(tu.page.Section(fmt.Sprint(step, ".")).Blocks("sh"), "")
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", prelude+script+"exit $code")
	cmd.Dir = tu.dir
	cmd.Env = append(os.Environ(), "KUBECONFIG="+tu.admin.kubeconfig, "KITH="+shared.CLI.Path, "KUBECTL="+shared.Set.Bin("kubectl"))
	out, err := cmd.CombinedOutput()
	t.Logf("step %d:\n%s", step, out)
	if err != nil {
		stored, _ := tu.admin.kubectl(t, "get", "traffichistory", "kith", "-o", "yaml")
		t.Errorf("step %d: %v\n%s", step, err, stored)
	}
	return string(out)
}

// checkAgentsAloneReportRestart runs suggest and dry-run on the agents' records alone, without the history. Both
// commands must include the open connection to the database, and must not report success.
func checkAgentsAloneReportRestart(t *testing.T) {
	t.Helper()
	const allowAll = "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: all, namespace: orders}, spec: {podSelector: {}, ingress: [{}]}}"
	const gap = "so earlier connections of orders/web are missing"
	out, suggestCode := clusterAdmin().cli(t).TryKith("policy", "suggest", "orders/web", "--egress", "--source", "agents")
	fixture.CheckContains(t, out, "port: 5432", gap)
	out, dryRunCode := clusterAdmin().cli(t).TryKith("policy", "dry-run", "-f", fixture.WriteTempFile(t, allowAll), "--source", "agents")
	fixture.CheckContains(t, out, gap)
	if suggestCode != 1 || dryRunCode != 2 {
		t.Errorf("got exit codes %d from suggest and %d from dry-run, want 1 and 2", suggestCode, dryRunCode)
	}
	out, _ = clusterAdmin().cli(t).TryKith("policy", "suggest", "orders/web", "--egress", "--source", "agents", "--since", "1s")
	fixture.CheckContains(t, out, "port: 5432")
	out, _ = clusterAdmin().cli(t).TryKith("policy", "suggest", "orders/web", "--egress")
	fixture.CheckContains(t, out, "port: 5432", "Source: the traffic history and the agents' recent records")
}

func tutorialLogs(t *testing.T) string {
	t.Helper()
	return kubectl(t, "-n", "orders", "logs", "--timestamps", "deployment/web") + "\n" + kubectl(t, "-n", "orders", "logs", "--timestamps", "deployment/frontend")
}

// awaitTutorialRequests waits until each kind of request has succeeded twice more, and the database has received more
// on its only connection. It returns the number of failed requests so far.
func awaitTutorialRequests(t *testing.T) (failures int) {
	t.Helper()
	progress := func() string {
		return tutorialLogs(t) + kubectl(t, "-n", "orders-data", "exec", "deployment/db", "--", "cat", "/received")
	}
	before := progress()
	fixture.Poller{Timeout: fixture.WaitTimeout, Interval: 2 * time.Second}.Require(t, func() error {
		now := progress()
		for _, success := range []string{"ok api", "ok domain", "ok web", "query"} {
			if strings.Count(now, success) < strings.Count(before, success)+2 {
				return fmt.Errorf("no further %q; the logs are:\n%s", success, now)
			}
		}
		failures = strings.Count(now, "FAILED")
		return nil
	})
	return failures
}

// awaitTutorialDenial waits until a request from a Deployment's pod times out.
func awaitTutorialDenial(t *testing.T, namespace, deployment, url string) {
	t.Helper()
	fixture.Eventually(t, func() error {
		const terminated = "143"
		out := kubectl(t, "-n", namespace, "exec", "deployment/"+deployment, "--", "sh", "-c", "timeout 5 wget -qO /dev/null "+url+"; echo $?")
		if !strings.Contains(out, terminated) {
			return errors.New(url + " did not time out: exit code " + out)
		}
		return nil
	})
}

// checkDenialsAreCounted checks that the agents' metrics attribute the tutorial's denials to its namespace.
func checkDenialsAreCounted(t *testing.T) {
	t.Helper()
	var metrics string
	for _, n := range shared.Members {
		text, err := shared.ExecOutput(n.Name, "curl", "-sS", "-m", "10", "http://127.0.0.1:7949/metrics")
		fixture.Must(t, err)
		metrics += text
	}
	for _, direction := range []string{"ingress", "egress"} {
		series := fmt.Sprintf(`kith_namespace_denied_packets_total{direction=%q,pod_namespace="orders"} `, direction)
		if strings.Count(metrics, series) == strings.Count(metrics, series+"0\n") {
			t.Errorf("no agent has counted a packet in %s", series)
		}
	}
}
