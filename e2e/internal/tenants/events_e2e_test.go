//go:build e2e

package tenants

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// denialManifest has clients in one namespace, and a server on another node in a second one. The server accepts only
// the client "friend", and the client "locked" has no egress. Its arguments are the image and the two nodes.
const denialManifest = `
apiVersion: v1
kind: Pod
metadata: {name: db, namespace: denial-server, labels: {app: db}}
spec: {nodeName: %[3]s, terminationGracePeriodSeconds: 1, containers: [{name: main, image: %[1]s, args: [netexec, --http-port=8080]}]}
---
apiVersion: v1
kind: Service
metadata: {name: store, namespace: denial-server}
spec: {selector: {app: db}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: secret-name, namespace: denial-server}
spec:
  podSelector: {}
  ingress: [{from: [{namespaceSelector: {}, podSelector: {matchLabels: {app: friend}}}]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: no-egress, namespace: denial-client}
spec: {podSelector: {matchLabels: {app: locked}}, policyTypes: [Egress]}
---
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Pod, metadata: {name: web, namespace: denial-client}, spec: &client {nodeName: %[2]s, terminationGracePeriodSeconds: 1, containers: [{name: main, image: %[1]s, args: [pause]}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: scanner, namespace: denial-client}, spec: *client}
- {apiVersion: v1, kind: Pod, metadata: {name: friend, namespace: denial-client, labels: {app: friend}}, spec: *client}
- {apiVersion: v1, kind: Pod, metadata: {name: locked, namespace: denial-client, labels: {app: locked}}, spec: *client}
`

// denialFixture holds the deployed denialManifest, and a user with the role view in each namespace.
type denialFixture struct {
	clientUser, serverUser user
	podIP, serviceIP       string
}

func TestDenialsAppearInEventsFlowsAndExport(t *testing.T) {
	createNamespace(t, "denial-client")
	createNamespace(t, "denial-server")
	shared.For(t).MustApply(fmt.Sprintf(denialManifest, artifacts.AgnhostImage, shared.Members[0].Name, shared.Members[1].Name))
	s := denialFixture{clientUser: namespaceUser(t, "denial-client", "view"), serverUser: namespaceUser(t, "denial-server", "view")}
	awaitPods(t, "denial-client")
	awaitPods(t, "denial-server")
	s.podIP = kubectl(t, "-n", "denial-server", "get", "pod", "db", "-o", "jsonpath={.status.podIP}")
	s.serviceIP = kubectl(t, "-n", "denial-server", "get", "service", "store", "-o", "jsonpath={.spec.clusterIP}")
	fixture.Eventually(t, func() error { return connectFrom(t, "friend", s.serviceIP, 80) })
	t.Run("Events", s.testEvents)
	t.Run("Service name", s.testServiceName)
	t.Run("export", s.testExport)
}

func connectFrom(t *testing.T, client, ip string, port int) error {
	_, err := shared.Kubectl(t.Context(), "-n", "denial-client", "exec", client, "--", "nc", "-z", "-w", "2", ip, fmt.Sprint(port))
	return err
}

// awaitDenialEvent repeats a connection until `kubectl describe pod` shows the message to u, and returns that output.
func awaitDenialEvent(t *testing.T, u user, pod, message string, connect func() error) (description string) {
	t.Helper()
	fixture.Eventually(t, func() (err error) {
		_ = connect()
		if description, err = u.kubectl(t, "describe", "pod", pod); err == nil && !strings.Contains(description, message) {
			err = fmt.Errorf("%q is missing from:\n%s", message, description)
		}
		return err
	})
	t.Logf("kubectl describe pod %s\n%s", pod, description[strings.LastIndex(description, "Events:"):])
	return description
}

func (s denialFixture) testEvents(t *testing.T) {
	clusterAdmin().cli(t).RunKith(1, "why", "denial-client/web", "denial-server/db:7777", "--probe")
	scan := func() error {
		_, err := shared.Kubectl(t.Context(), "-n", "denial-client", "exec", "scanner", "--",
			"sh", "-c", `i=1000; while [ $i -lt 1060 ]; do nc -z -w 1 $0 $i & i=$((i+1)); done; wait`, s.podIP)
		return err
	}
	awaitDenialEvent(t, s.clientUser, "scanner", "Similar denials are not reported", scan)
	// Like a pod with a widened ip_local_port_range, the client uses the same range of source ports as probes.
	sourcePort := 65100
	fromWeb := func() error {
		sourcePort++
		_, err := shared.Kubectl(t.Context(), "-n", "denial-client", "exec", "web", "--", "nc", "-z", "-w", "2", "-p", fmt.Sprint(sourcePort), s.serviceIP, "80")
		return err
	}
	onServer := awaitDenialEvent(t, s.serverUser, "db",
		"Connection from Pod denial-client/web on 8080/TCP was denied at ingress: no rule of NetworkPolicy denial-server/secret-name allows it.", fromWeb)
	onClient := awaitDenialEvent(t, s.clientUser, "web",
		"was denied at ingress: the destination's policies do not allow it.", fromWeb)
	// The Service's name is not checked, because the first record of a denial may lack it on a busy node.
	fixture.CheckContains(t, onClient, "Connection to Pod denial-server/db on 8080/TCP")
	awaitDenialEvent(t, s.clientUser, "locked",
		"was denied at egress: no rule of NetworkPolicy denial-client/no-egress allows it.",
		func() error { return connectFrom(t, "locked", s.serviceIP, 80) })
	if got := strings.Count(onServer, "from Pod denial-client/scanner"); got != 5 {
		t.Errorf("got %d Events of the port scan on the server, want 5", got)
	}
	if got := strings.Count(onClient, "PolicyDenied"); got != 1 || strings.Contains(onServer, "7777/TCP") {
		t.Errorf("got %d Events on the client, want 1, and none of the probe on either pod", got)
	}
	if events := kubectl(t, "-n", "denial-client", "get", "events", "-o", "yaml"); strings.Contains(events, "secret-name") {
		t.Errorf("the client's Events name the server's policy:\n%s", events)
	}
}

func (s denialFixture) testServiceName(t *testing.T) {
	for client, decision := range map[string]string{"friend": "allowed at egress", "web": "denied at ingress", "locked": "denied at egress"} {
		query := []string{"flows", "--pod", "denial-client/" + client, "--port", "8080"}
		fixture.Eventually(t, func() error {
			_ = connectFrom(t, client, s.serviceIP, 80)
			out, _ := clusterAdmin().cli(t).TryKith(query...)
			for line := range strings.Lines(out) {
				if strings.Contains(line, decision) && strings.Contains(line, "via Service denial-server/store") {
					t.Log(line)
					return nil
				}
			}
			return fmt.Errorf("no flow that was %s names the Service:\n%s", decision, out)
		})
		fixture.CheckContains(t, clusterAdmin().cli(t).RunKith(0, append(query, "-o", "wide")...), "via Service denial-server/store", s.serviceIP)
		fixture.CheckContains(t, clusterAdmin().cli(t).RunKith(0, append(query, "-o", "json")...), `"serviceName":"denial-server/store"`)
	}
}

func (s denialFixture) testExport(t *testing.T) {
	t.Cleanup(func() {
		unset := exec.CommandContext(context.Background(), shared.CLI.Path, "config", "unset", "flows.export", "--kubeconfig", shared.Kubeconfig())
		if out, err := unset.CombinedOutput(); err != nil {
			t.Errorf("kith config unset: %v\n%s", err, out)
		}
		if out, err := shared.Kubectl(context.Background(), "-n", "kith-system", "get", "daemonset", "kith", "-o", "yaml"); err != nil || strings.Contains(out, "flow-export") {
			t.Errorf("the export's container or volume remains (%v):\n%s", err, out)
		}
	})
	clusterAdmin().cli(t).RunKith(0, "config", "set", "flows.export=denied")
	node := shared.Members[1].Name
	pod := kubectl(t, "-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith", "--field-selector=spec.nodeName="+node, "-o", "name")
	pod = strings.TrimSpace(pod)
	awaitExport := func(port, starts int) (lines []string) {
		fixture.Eventually(t, func() error {
			_ = connectFrom(t, "web", s.podIP, port)
			out, err := shared.Kubectl(t.Context(), "-n", "kith-system", "logs", pod, "-c", "flows")
			if err != nil || !strings.Contains(out, fmt.Sprintf(`"port":%d,`, port)) || strings.Count(out, "the agent started") != starts {
				return fmt.Errorf("want a denial on port %d and %d starts of the agent in the export (%v):\n%s", port, starts, err, out)
			}
			lines = slices.Collect(strings.Lines(out))
			return nil
		})
		return lines
	}
	awaitExport(9001, 1)
	killAgentProcess(t, node, "--proc-sys")
	beforeRestart := awaitExport(9002, 2)
	killAgentProcess(t, node, "export-flows")
	all := append(beforeRestart, awaitExport(9003, 0)...)
	t.Logf("export:\n%s", strings.Join(all, ""))
	for i, line := range all {
		var r struct{ Node, Verdict string }
		if err := json.Unmarshal([]byte(line), &r); err != nil || r.Node != node || r.Verdict != "denied" || slices.Contains(all[:i], line) {
			t.Errorf("got %q (%v), want a distinct denial of node %s", line, err, node)
		}
	}
	if log := kubectl(t, "-n", "kith-system", "logs", pod); !strings.Contains(log, "agent starting") || strings.Contains(log, `"verdict"`) {
		t.Errorf("want the agent's log without flow records by default, got:\n%s", log)
	}
}

// killAgentProcess kills the node's kith-agent process that has the given argument.
func killAgentProcess(t *testing.T, node, argument string) {
	t.Helper()
	pids, err := shared.Processes(node, "kith-agent")
	fixture.Must(t, err)
	for _, pid := range pids {
		if command, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); strings.Contains(string(command), argument) {
			fixture.Must(t, syscall.Kill(pid, syscall.SIGKILL))
			return
		}
	}
	t.Fatalf("no kith-agent with %s runs on %s", argument, node)
}
