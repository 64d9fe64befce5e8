//go:build e2e

package upgrade

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// runMixedVersions upgrades only the second node, and tests the old and the new agent together. Each agent must attach
// pods that reach the other node, enforce the policies on those pods, complete a key rotation that either agent starts,
// and report no error.
func (s *upgradeScenario) runMixedVersions(t *testing.T, release artifacts.Release) {
	t.Helper()
	old, upgraded := s.Members[0], s.Members[1]
	s.upgradeOneNode(t, upgraded)
	if first, second := s.awaitHealthyStatus(t, old).Version, s.awaitHealthyStatus(t, upgraded).Version; first != release.Version || second == first {
		t.Fatalf("got versions %s and %s, want %s and the checkout's", first, second, release.Version)
	}
	s.startPod(t, "mixed-new")
	s.kubectl.apply(t, podManifest("mixed-old", "app", old))
	onOld, onUpgraded := s.traffic.awaitPod(t, "mixed-old"), s.traffic.awaitPod(t, "mixed-new")
	s.traffic.startAllowedFlows(t, onOld, onUpgraded)
	s.traffic.startDeniedFlow(t, s.traffic.awaitPod(t, "unlisted"), onOld)
	for _, initiator := range s.Members {
		s.rotateKeys(t, initiator)
		waitDelivered(t, "UDP", s.traffic.udp...)
	}
	s.traffic.checkDenied(t, "mixed versions")
}

// checkCLI runs the commands that query the agents, with a CLI whose version differs from the agents'.
func (s *upgradeScenario) checkCLI(t *testing.T, path string) {
	t.Helper()
	cli := clusterTool{path, s.Kubeconfig()}
	for _, tt := range []struct {
		args     string
		wantCode int
		want     []string
	}{
		{"status --wait", 0, []string{s.Members[0].Name, s.Members[1].Name}},
		{"flows --denied --from default/unlisted --to default/app1", 0, []string{"default/unlisted", "default/app1"}},
		{"why default/app1 default/app2:icmp", 0, []string{"rule 0 of default/apps allows it"}},
		{"why default/banned default/app2:80", 1, []string{"rule 0 of banned"}},
	} {
		fixture.Eventually(t, func() error {
			out, err := cli.tryRun(t, "", strings.Fields(tt.args)...)
			code := 0
			if exit, ok := errors.AsType[*exec.ExitError](err); ok {
				code = exit.ExitCode()
			} else if err != nil {
				return err
			}
			if code != tt.wantCode {
				return errors.Join(fmt.Errorf("%s %s: got exit code %d, want %d:\n%s", path, tt.args, code, tt.wantCode, out), err)
			}
			return fixture.Contains(out, tt.want...)
		})
	}
}

// upgradeOneNode applies the checkout's manifest with the update strategy OnDelete, and deletes the given node's agent
// pod, so that only that node is upgraded.
func (s *upgradeScenario) upgradeOneNode(t *testing.T, node cluster.Node) {
	t.Helper()
	root, err := artifacts.RepoRoot()
	fixture.Must(t, err)
	manifest, err := os.ReadFile(filepath.Join(root, "build", "kith.yaml"))
	fixture.Must(t, err)
	const rolling = "type: RollingUpdate\n    rollingUpdate:\n"
	if n := strings.Count(string(manifest), rolling); n != 1 {
		t.Fatalf("got %d matches for the agents' update strategy in the manifest, want 1", n)
	}
	s.kubectl.apply(t, strings.Replace(string(manifest), rolling, "type: OnDelete\n    rollingUpdate:\n", 1))
	s.kubectl.run(t, "-n", "kith-system", "rollout", "status", "daemonset/kith-wireguard", "--timeout="+fixture.WaitTimeout.String())
	generation := s.kubectl.run(t, "-n", "kith-system", "get", "daemonset/kith", "-o", "jsonpath={.metadata.generation}")
	s.kubectl.run(t, "-n", "kith-system", "wait", "daemonset/kith", "--for=jsonpath={.status.observedGeneration}="+generation, "--timeout="+fixture.WaitTimeout.String())
	s.kubectl.run(t, "-n", "kith-system", "delete", s.agentPod(t, node))
}

func (s *upgradeScenario) rotateKeys(t *testing.T, initiator cluster.Node) {
	t.Helper()
	want := s.awaitHealthyStatus(t, initiator).Keys.Generation + 1
	_, err := s.runCLI(t, initiator, "mesh", "rotate", "--local")
	fixture.Must(t, err)
	for _, node := range s.Members {
		fixture.Eventually(t, func() error {
			if got := s.awaitHealthyStatus(t, node).Keys; got.Settled < want {
				return fmt.Errorf("rotation from %s: got keys %+v on %s, want generation %d settled", initiator.Name, got, node.Name, want)
			}
			return nil
		})
	}
}

// awaitHealthyStatus waits until a node's agent is ready and reports no error, and returns its status.
func (s *upgradeScenario) awaitHealthyStatus(t *testing.T, node cluster.Node) (status fixture.AgentStatus) {
	t.Helper()
	fixture.Eventually(t, func() error {
		out, err := s.runCLI(t, node, "status", "--local", "-o", "json")
		if err != nil {
			return err
		}
		status = fixture.AgentStatus{}
		fixture.Must(t, json.Unmarshal([]byte(out), &status))
		for _, problem := range status.Diagnostics {
			if problem.Severity == "error" {
				return fmt.Errorf("%s reports %+v", node.Name, problem)
			}
		}
		return nil
	})
	return status
}

// runCLI runs the CLI in a node's agent container, so that its version matches the agent's.
func (s *upgradeScenario) runCLI(t *testing.T, node cluster.Node, args ...string) (string, error) {
	t.Helper()
	return s.kubectl.tryRun(t, "", append([]string{"-n", "kith-system", "exec", s.agentPod(t, node), "-c", "agent", "--", "/kith"}, args...)...)
}

func (s *upgradeScenario) agentPod(t *testing.T, node cluster.Node) string {
	t.Helper()
	return strings.TrimSpace(s.kubectl.run(t, "-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith",
		"--field-selector=spec.nodeName="+node.Name, "-o", "name"))
}
