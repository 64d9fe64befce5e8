//go:build e2e

package tenants

import (
	"bufio"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// streamPod runs a script. Its arguments are the name, the node, the image and the script.
const streamPod = `---
apiVersion: v1
kind: Pod
metadata: {name: %[1]s, namespace: orders, labels: {app: %[1]s}}
spec:
  nodeName: %[2]s
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  containers: [{name: main, image: %[3]s, command: [sh, -c, %[4]q]}]
`

// TestPolicyApplyKeepsHeldConnections applies, undoes and keeps the tutorial's policies with kith policy apply. The
// default deny sorts both before and after the others. Besides the tutorial's application, a pod holds two busy
// connections that different policies allow, so that no order of those policies is safe.
func TestPolicyApplyKeepsHeldConnections(t *testing.T) {
	serveExternalDomains(t, "pay.example.com")
	startTutorialApplication(t)
	created := time.Now()
	failuresAtStart := awaitTutorialRequests(t)
	c := shared.For(t)
	// Unlike the history, the agents' records already have the requests that have just succeeded.
	suggested, err := c.KithCommand("policy", "suggest", "orders", "--rare", "--allow-gaps", "--source", "agents", "--since", time.Since(created).String()).Output()
	fixture.Must(t, err)
	fixture.CheckContains(t, string(suggested), "kith.network/peer: api-server", "kith.network/domain: pay.example.com", "port: 5432")
	script := strings.Join(fixture.ReadPage(t, "docs/policy/tutorial.md").Section("2.").Blocks("sh"), "")
	_, deny, _ := strings.Cut(script, "<<END\n")
	deny, _, _ = strings.Cut(deny, "END")
	startStreams(t)
	start := time.Now()

	run := func(denyName, answer string, firstPort, secondPort int) {
		t.Helper()
		manifest := fmt.Sprintf("%s\n---\n%s%s%s", suggested, strings.Replace(deny, "default-deny", denyName, 1),
			streamPolicy("first", firstPort), streamPolicy("second", secondPort))
		runTrial(t, fixture.WriteTempFile(t, manifest), answer)
		denied := c.RunKith(0, "flows", "--denied", "--from", "orders", "--since", time.Since(start).String())
		if strings.Contains(denied, "orders/") {
			t.Fatalf("%s, answer %s: got denials, want none:\n%s", denyName, answer, denied)
		}
		awaitStreams(t)
	}
	run("a-default-deny", "n", 7001, 7002)
	run("z-default-deny", "n", 7001, 7002)
	if left := kubectl(t, "-n", "orders", "get", "networkpolicies", "-o", "name"); strings.TrimSpace(left) != "" {
		t.Errorf("got the policies %s after undoing, want none", left)
	}
	run("default-deny", "y", 7001, 7002)
	// The rules move between two existing policies.
	run("default-deny", "n", 7002, 7001)
	run("default-deny", "y", 7002, 7001)
	if failures := awaitTutorialRequests(t); failures != failuresAtStart {
		t.Errorf("%d wanted requests failed:\n%s", failures-failuresAtStart, tutorialLogs(t))
	}
	if left := kubectl(t, "-n", "orders", "get", "networkpolicies", "-o", "yaml"); strings.Contains(left, "kith.network/trial") {
		t.Errorf("got remains of a trial:\n%s", left)
	}
}

// runTrial answers the prompt of kith policy apply once the policies deny a client that has no rule.
func runTrial(t *testing.T, file, answer string) {
	t.Helper()
	cmd := shared.For(t).KithCommand("policy", "apply", "-f", file, "--confirm", "30m")
	in, err := cmd.StdinPipe()
	fixture.Must(t, err)
	out, err := cmd.StdoutPipe()
	fixture.Must(t, err)
	cmd.Stderr = cmd.Stdout
	fixture.Must(t, cmd.Start())
	for lines := bufio.NewScanner(out); lines.Scan(); {
		t.Log(lines.Text())
		if strings.Contains(lines.Text(), "Keep these policies?") {
			awaitTutorialDenial(t, "orders-data", "db", "http://web.orders/hostname")
			_, err = io.WriteString(in, answer+"\n")
			fixture.Must(t, err)
		}
	}
	err = cmd.Wait()
	if want := map[string]int{"y": 0, "n": 1}[answer]; cmd.ProcessState.ExitCode() != want {
		t.Fatalf("answer %s: got %v, want exit code %d", answer, err, want)
	}
}

// startStreams opens two connections between the nodes. Each sends every few milliseconds, and is never reopened.
func startStreams(t *testing.T) {
	t.Helper()
	c := shared.For(t)
	const serve = "for p in 7001 7002; do sleep 9999 | busybox nc -l -p $p > /$p & done; wait"
	c.MustApply(fmt.Sprintf(streamPod, "sink", c.NodeName(0), artifacts.BusyboxImage, serve))
	awaitPods(t, "orders")
	ip := strings.TrimSpace(kubectl(t, "-n", "orders", "get", "pod", "sink", "-o", "jsonpath={.status.podIP}"))
	send := "for p in 7001 7002; do (while sleep 0.01; do echo || exit; done) | busybox nc " + ip + " $p & done; wait"
	c.MustApply(fmt.Sprintf(streamPod, "source", c.NodeName(1), artifacts.BusyboxImage, send))
	awaitPods(t, "orders")
	awaitStreams(t)
}

func awaitStreams(t *testing.T) {
	t.Helper()
	for _, file := range []string{"/7001", "/7002"} {
		size := func() string { return kubectl(t, "-n", "orders", "exec", "sink", "--", "busybox", "wc", "-c", file) }
		before := size()
		fixture.Eventually(t, func() error {
			if size() == before {
				return fmt.Errorf("the connection has stopped at %s", before)
			}
			return nil
		})
	}
}

func streamPolicy(name string, port int) string {
	return fmt.Sprintf(`---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: %s, namespace: orders}
spec:
  podSelector: {matchExpressions: [{key: app, operator: In, values: [source, sink]}]}
  ingress: [{ports: [{port: %[2]d}]}]
  egress: [{ports: [{port: %[2]d}]}]
`, name, port)
}
