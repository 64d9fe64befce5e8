//go:build e2e

package rollout

import (
	"bufio"
	"errors"
	"io"
	"strings"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// This file has the steps of TestInstallReportsOnlyVerifiedSuccess in which other commands or tools interfere.

// startKithUntil starts the CLI and returns once it has printed a line with the given text. The returned function waits
// for the exit code, and returns it with the remaining output.
func startKithUntil(c *fixture.Cluster, text string, args ...string) (wait func() (int, string)) {
	cmd := c.KithCommand(args...)
	pipe, err := cmd.StdoutPipe()
	c.Must(err)
	cmd.Stderr = cmd.Stdout
	c.Must(cmd.Start())
	out := bufio.NewReader(pipe)
	for line := ""; !strings.Contains(line, text); {
		line, err = out.ReadString('\n')
		c.T.Log(strings.TrimSpace(line))
		c.Must(err)
	}
	return func() (int, string) {
		rest, err := io.ReadAll(out)
		c.Must(err)
		_ = cmd.Wait()
		return cmd.ProcessState.ExitCode(), string(rest)
	}
}

func checkOverlappingChangesAreNotLost(c *fixture.Cluster) {
	wait := startKithUntil(c, "Updating", "config", "set", "--skip-preflight", "logLevel=debug")
	fixture.CheckContains(c.T, c.RunKith(2, "config", "set", "flows.record=denied"), "another kith command", "kith config set, process")
	c.MustKubectl("-n", "kith-system", "patch", "configmap/kith", "-p", `{"data": {"kith.yaml": "encryptNodes: true"}}`)
	code, out := wait()
	if code != 1 {
		c.T.Errorf("got the exit code %d after kubectl undid the change, want 1", code)
	}
	fixture.CheckContains(c.T, out, "another tool", "logLevel: debug -> info")
	if leases := c.MustKubectl("-n", "kube-system", "get", "leases", "-o", "name"); strings.Contains(leases, "kith") {
		c.T.Errorf("got the Leases %s, want none of Kith", leases)
	}
}

const priorityClassPolicy = `
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: no-critical-pods}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}
  validations: [{expression: "object.spec.?priorityClassName.orValue('') != 'system-node-critical'"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: no-critical-pods}
spec: {policyName: no-critical-pods, validationActions: [Deny]}
`

func checkRefusedPodsReplaceNoAgent(c *fixture.Cluster) {
	c.MustApply(priorityClassPolicy)
	defer c.MustKubectl("delete", "validatingadmissionpolicybinding", "no-critical-pods")
	fixture.Eventually(c.T, func() error {
		_, err := c.Kubectl(c.T.Context(), "run", "critical", "--image=none", "--dry-run=server", `--overrides={"spec": {"priorityClassName": "system-node-critical"}}`)
		if err == nil {
			return errors.New("the admission policy is not in effect")
		}
		return nil
	})
	pods := func() string { return c.MustKubectl("-n", "kith-system", "get", "pods", "-o", "name") }
	before := pods()
	fixture.CheckContains(c.T, c.RunKith(1, "config", "set", "logLevel=warn", "--timeout=1m"), "no-critical-pods", "No agent was replaced")
	if after := pods(); after != before {
		c.T.Errorf("got the pods %q, want %q", after, before)
	}
}

func checkDeletedConfigMapIsReported(c *fixture.Cluster) {
	content := c.RunOnNode(0, "cat /var/lib/kubelet/pods/*/volumes/kubernetes.io~configmap/config/kith.yaml")
	fixture.CheckContains(c.T, content, "encryptNodes: true")
	c.MustKubectl("-n", "kith-system", "delete", "configmap/kith")
	defer c.RunKith(0, "install", "--skip-preflight", "--config", fixture.WriteTempFile(c.T, rolloutBaseConfig))
	fixture.CheckContains(c.T, c.RunKith(1, "status"), "ConfigMapMissing")
	fixture.CheckContains(c.T, c.RunKith(1, "install", "--dry-run", "--config", fixture.WriteTempFile(c.T, "logLevel: info")), "omits encryptNodes")
}
