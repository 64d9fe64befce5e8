//go:build e2e

package upgrade

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestConditionsBecomeUnknownWhenAgentsAreRemoved removes Kith with each documented command. The API server has no
// nodes, so the test writes the conditions as an agent, and runs the command of Helm's hook as the hook's ServiceAccount.
func TestConditionsBecomeUnknownWhenAgentsAreRemoved(t *testing.T) {
	fixture.SkipUnlessFull(t, "starts another API server, and does not depend on the release")
	cli := filepath.Join(t.TempDir(), "kith")
	fixture.RunCommand(t, fixture.RepoPath(t), nil, "go", "build", "-o", cli, "./cmd/kith")
	kubectl := startCurrentAPIServer(t)
	kith := clusterTool{cli, kubectl.kubeconfig}

	t.Run("kith", func(t *testing.T) {
		kubectl.run(t, "apply", "-f", "deploy/kith.yaml")
		reportEnforced(t, kubectl)
		kith.run(t, "uninstall", "--yes")
		checkConditionsUnknown(t, kubectl)
	})
	t.Run("kubectl", func(t *testing.T) {
		kubectl.run(t, "apply", "-f", "deploy/kith.yaml")
		reportEnforced(t, kubectl)
		fixture.MustDo(t, "prepare without a confirmation", kith.expectRejection(t, "not confirmed", "", "uninstall", "--prepare"))
		kith.run(t, "uninstall", "--prepare", "--yes")
		for _, object := range objectsWithConditions() {
			fixture.Eventually(t, func() error {
				return kubectl.expectRejection(t, "Forbidden", "", append(enforcedPatch(object), "--dry-run=server")...)
			})
		}
		kubectl.run(t, "delete", "-f", "deploy/uninstall.yaml", "--ignore-not-found")
		checkConditionsUnknown(t, kubectl)
	})
	for hook, encrypts := range map[string]bool{"post-delete": false, "pre-delete": true} {
		t.Run("Helm/"+hook, func(t *testing.T) {
			fixture.SkipUnlessFull(t, "needs Helm")
			helm := clusterTool{condaProgram(t, helm3Package, "helm"), kubectl.kubeconfig}
			helm.run(t, "install", "kith", chartDir, "-n", "kith-system", "--take-ownership", fmt.Sprint("--set=config.encryptNodes=", encrypts))
			reportEnforced(t, kubectl)
			uninstall := exec.CommandContext(t.Context(), helm.path, "uninstall", "kith", "-n", "kith-system", "--kubeconfig", helm.kubeconfig)
			uninstall.Stderr = os.Stderr
			fixture.Must(t, uninstall.Start())
			runHookJob(t, kubectl, kith, "kith-"+hook)
			fixture.Must(t, uninstall.Wait())
			checkConditionsUnknown(t, kubectl)
			kubectl.checkUninstalled(t)
		})
	}
}

func objectsWithConditions() []string {
	return []string{"nodefirewall/web", "egressgateway/web", "clusternetworkpolicy/networks"}
}

// enforcedPatch returns the arguments of kubectl that write an object's conditions as an agent.
func enforcedPatch(object string) []string {
	const condition = `{"type": %q, "status": "True", "reason": %[1]q, "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"}`
	patch := `{"status": {"conditions": [` + fmt.Sprintf(condition, "Accepted") + "," + fmt.Sprintf(condition, "Enforced") + `]}}`
	return []string{"--as=system:serviceaccount:kith-system:kith", "patch", object, "--subresource=status", "--type=merge", "-p", patch}
}

func reportEnforced(t *testing.T, kubectl clusterTool) {
	t.Helper()
	kubectl.apply(t, networksPolicy+kithObject("web", "nodeSelector: {}")+kithObject("web", "subject: {namespaces: {}}"))
	// kubectl reads an object before it patches it, which an agent does not.
	kubectl.apply(t, `
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: get}, rules: [{apiGroups: [kith.network, policy.networking.k8s.io], resources: ["*"], verbs: [get]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: get},
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: get}, subjects: [{kind: ServiceAccount, name: kith, namespace: kith-system}]}`)
	for _, object := range objectsWithConditions() {
		fixture.Eventually(t, func() error {
			_, err := kubectl.tryRun(t, "", enforcedPatch(object)...)
			return err
		})
	}
}

func checkConditionsUnknown(t *testing.T, kubectl clusterTool) {
	t.Helper()
	for _, object := range objectsWithConditions() {
		const want = "True Unknown Accepted Uninstalled"
		if got := kubectl.run(t, "get", object, "-o=jsonpath={.status.conditions[*].status} {.status.conditions[*].reason}"); got != want {
			t.Errorf("%s: got the conditions %q, want %q", object, got, want)
		}
	}
}

// runHookJob stands in for the Job controller and the kubelet.
func runHookJob(t *testing.T, kubectl, kith clusterTool, name string) {
	t.Helper()
	kubectl.run(t, "-n", "kith-system", "wait", "--for=create", "--timeout=1m", "job/"+name)
	args := kubectl.run(t, "-n", "kith-system", "get", "job", name,
		"-o=jsonpath={.spec.template.spec.containers[0].command[1:]} --as=system:serviceaccount:kith-system:{.spec.template.spec.serviceAccountName}")
	kith.run(t, strings.Fields(args)...)
	kubectl.run(t, "-n", "kith-system", "patch", "job", name, "--subresource=status", "--type=merge", "-p", `{"status": {
  "startTime": "2026-01-01T00:00:00Z", "completionTime": "2026-01-01T00:00:00Z",
  "conditions": [{"type": "SuccessCriteriaMet", "status": "True"}, {"type": "Complete", "status": "True"}]}}`)
}
