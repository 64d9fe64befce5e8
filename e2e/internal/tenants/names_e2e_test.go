//go:build e2e

package tenants

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// namesManifest has a client that connects every second to a Service whose policy denies it, and a second client that
// must never match. Its arguments are the image and two nodes.
const namesManifest = `
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Service, metadata: {name: db, namespace: names}, spec: {selector: {app: db}, ports: [{port: 80, targetPort: 8080}]}}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed, namespace: names}, spec: {podSelector: {matchLabels: {app: db}}}}
- apiVersion: v1
  kind: Pod
  metadata: {name: store, namespace: names, labels: {app: db}}
  spec: {nodeName: %[3]s, terminationGracePeriodSeconds: 1, containers: [{name: main, image: %[1]s, args: [netexec, --http-port=8080]}]}
- apiVersion: v1
  kind: Pod
  metadata: {name: web-other, namespace: names, labels: {app: other}}
  spec: &client
    nodeName: %[2]s
    terminationGracePeriodSeconds: 1
    containers: [{name: main, image: %[1]s, command: [sh, -c, "while :; do nc -z -w 1 db 80; sleep 1; done"]}]
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web, namespace: names}
  spec: {selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: *client}}
`

func TestAllCommandsAcceptTheSameNames(t *testing.T) {
	createNamespace(t, "names")
	admin, tenant := clusterAdmin(), namespaceUser(t, "names", "view")
	followed := followFlows(t, "-n", "names", "--from", "deploy/web")
	awaitFollowed := func(want string) {
		t.Helper()
		fixture.Eventually(t, func() error {
			if out := followed(); !strings.Contains(out, want) {
				return fmt.Errorf("%q is missing from:\n%s", want, out)
			}
			return nil
		})
	}
	awaitFollowed("--from deploy/web matches nothing yet")
	shared.For(t).MustApply(fmt.Sprintf(namesManifest, artifacts.AgnhostImage, shared.Members[0].Name, shared.Members[1].Name))
	awaitPods(t, "names")
	oldPod := kubectl(t, "-n", "names", "get", "pods", "-l", "app=web", "-o", "jsonpath={.items[0].metadata.name}")
	fixture.Eventually(t, func() error {
		if out, _ := admin.cli(t).TryKith("flows", "--denied", "--pod", oldPod); !strings.Contains(out, "names/closed") {
			return fmt.Errorf("no denial yet:\n%s", out)
		}
		return nil
	})
	awaitFollowed(oldPod)

	pair := []string{"-n", "names", "--from", "deploy/web", "--to", "svc/db"}
	fixture.CheckContains(t, admin.cli(t).RunKith(1, "why", "-n", "names", "deploy/web", "svc/db:80"), "names/closed")
	fixture.CheckContains(t, tenant.cli(t).RunKith(0, "policy", "check", "--from", "deploy/web", "--to", "svc/db", "--port", "80"), "deny: names/"+oldPod, "8080/TCP")
	fixture.CheckContains(t, admin.cli(t).RunKith(0, append([]string{"flows", "--denied", "--last", "1"}, pair...)...), oldPod, "names/closed")
	fixture.CheckContains(t, admin.cli(t).RunKith(0, append([]string{"flows", "top"}, pair...)...), "names/Deployment/web")
	fixture.CheckContains(t, admin.cli(t).RunKith(0, "flows", "-A", "-l", "app=web", "--to", "svc/db", "--last", "1"), oldPod)
	fixture.CheckContains(t, admin.cli(t).RunKith(0, "policy", "suggest", "--allow-gaps", "--rare", "--egress", "-n", "names", "deploy/web"), "app: web", "--denied")
	fixture.CheckContains(t, tenant.cli(t).RunKith(0, "policy", "matrix", "--from", "deploy/web", "--to", "svc/db", "--ports", "8080", "-o", "list"), oldPod+" names/store 8080/TCP deny")
	fixture.CheckContains(t, tenant.cli(t).RunKith(0, "__complete", "flows", "--to", "svc/"), "svc/db")
	for _, args := range []string{
		"why names/deploy/wbe names/svc/db", "flows --from names/deploy/wbe", "flows top -n names --workload deploy/wbe",
		"policy check --from names/deploy/wbe --to names/svc/db --port 80", "policy suggest names/deploy/wbe",
	} {
		// The hint may go on to name a Deployment of another test.
		fixture.CheckContains(t, admin.cli(t).RunKith(2, strings.Fields(args)...), "did you mean names/deploy/web")
	}
	fixture.CheckContains(t, admin.cli(t).RunKith(2, "flows", "-n", "nmaes"), "did you mean names?")
	fixture.CheckContains(t, tenant.cli(t).RunKith(2, "policy", "check", "--from", "deploy/web", "--to", "kube-system/deploy/coredns", "--port", "53"), "missing RBAC permission")

	kubectl(t, "-n", "names", "rollout", "restart", "deployment/web")
	kubectl(t, "-n", "names", "wait", "--for=delete", "pod/"+oldPod, fmt.Sprint("--timeout=", fixture.WaitTimeout))
	awaitFollowed(kubectl(t, "-n", "names", "get", "pods", "-l", "app=web", "-o", "jsonpath={.items[0].metadata.name}"))
	fixture.CheckContains(t, admin.cli(t).RunKith(0, "flows", "--pod", "names/"+oldPod, "--last", "1"), oldPod)
	fixture.CheckContains(t, admin.cli(t).RunKith(0, "flows", "--pod", "names/"+oldPod, "--port", "1"), "No matching flows")
	if out := followed(); strings.Contains(out, "web-other") {
		t.Errorf("deploy/web matched the pod web-other:\n%s", out)
	}
}

// followFlows runs `kith flows -f` until the test ends, and returns a function that reads its output so far.
func followFlows(t *testing.T, args ...string) func() string {
	t.Helper()
	file, err := os.Create(filepath.Join(t.TempDir(), "flows"))
	fixture.Must(t, err)
	defer file.Close()
	cmd := clusterAdmin().cli(t).KithCommand(append([]string{"flows", "-f"}, args...)...)
	cmd.Stdout, cmd.Stderr = file, file
	fixture.Must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // the test's context kills it
	return func() string {
		text, err := os.ReadFile(file.Name())
		fixture.Must(t, err)
		return string(text)
	}
}
