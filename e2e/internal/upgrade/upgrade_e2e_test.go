//go:build e2e

package upgrade

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/window"
)

// TestUpgradeKeepsConnectionsAndPolicies installs the release on two nodes, upgrades to the checkout and uninstalls,
// under allowed and denied traffic. The upgrade from the manifest pauses halfway, to test nodes that run different
// versions. With KITH_SCALE=full the test also uses Helm, rolls back, and runs each CLI with the other
// version's agents.
func TestUpgradeKeepsConnectionsAndPolicies(t *testing.T) {
	image, err := fixture.NewBuilder(t).BuildKithImage(t.Context())
	fixture.Must(t, err)
	release, isFull := artifacts.LatestRelease(), fixture.ShortOrFull(false, true)
	cli := filepath.Join(filepath.Dir(image), "image", "kith")
	helmPackages := map[string]string{"helm3": helm3Package, "helm4": helm4Package}
	for _, installer := range fixture.ShortOrFull([]string{"manifest"}, []string{"manifest", "helm3", "helm4"}) {
		t.Run(installer, func(t *testing.T) {
			primary := installer == "manifest"
			s := newScenario(t, release, image, 2)
			steps := s.install(t, release, helmPackages[installer])
			s.startWorkloads(t)
			if primary && isFull {
				s.checkCLI(t, cli)
			}
			s.rolloutKeepingNodesReady(t, "upgrade", func() {
				if primary {
					s.runMixedVersions(t, release)
				}
				steps.upgrade()
			})
			s.startPod(t, "after-upgrade")
			if primary && isFull {
				s.traffic.checkNoDelayedReset(t)
				releaseCLI, err := fixture.NewBuilder(t).ReleaseCLI(t.Context(), release)
				fixture.Must(t, err)
				s.checkCLI(t, releaseCLI)
				s.checkRestart(t)
			}
			if isFull {
				s.rolloutKeepingNodesReady(t, "rollback", steps.rollback)
				s.startPod(t, "after-rollback")
			}
			s.checkUninstall(t, steps.uninstall)
		})
	}
}

// upgradeScenario is one cluster with its workloads and their traffic.
type upgradeScenario struct {
	*cluster.Cluster
	kubectl                   clusterTool
	traffic                   *trafficGenerator
	appPod, bannedPod         *window.Endpoint // both on the first node
	checkUserObjectsUnchanged func()
}

func newScenario(t *testing.T, release artifacts.Release, image string, nodes int) *upgradeScenario {
	t.Helper()
	old, err := fixture.NewBuilder(t).ReleaseImage(t.Context(), release)
	fixture.Must(t, err)
	// Use the Demo artifact set, which has the fewest images to import.
	c := fixture.Up(t, cluster.Spec{Name: fixture.ClusterName("upgrade"), Nodes: nodes}, artifacts.Demo).Cluster
	t.Cleanup(func() {
		if t.Failed() {
			logCluster(t, c)
		}
	})
	s := &upgradeScenario{Cluster: c, kubectl: clusterTool{c.Set.Bin("kubectl"), c.Kubeconfig()}}
	s.kubectl.run(t, "-n", "kube-system", "scale", "deployment/coredns", "--replicas=0")
	fixture.Must(t, c.LoadImageArchive(t.Context(), old))
	fixture.Must(t, c.LoadImageArchive(t.Context(), image))
	return s
}

func logCluster(t *testing.T, c *cluster.Cluster) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, command := range []string{
		"get nodes,pods -A -o wide", "get events -A --field-selector=type=Warning",
		"-n kith-system logs -l app.kubernetes.io/name --all-containers --prefix --tail=60 --ignore-errors",
	} {
		out, err := c.Kubectl(ctx, strings.Fields(command)...)
		t.Logf("kubectl %s (%v)\n%s", command, err, out)
	}
}

// installerSteps are the commands that docs/install/upgrade.md gives for one installer.
type installerSteps struct{ upgrade, rollback, uninstall func() }

// install installs a release with the given Helm version, or from its manifest if helmPackage is empty.
func (s *upgradeScenario) install(t *testing.T, release artifacts.Release, helmPackage string) installerSteps {
	t.Helper()
	if helmPackage != "" {
		helm := clusterTool{condaProgram(t, helmPackage, "helm"), s.Kubeconfig()}
		namespace := helmInstall(t, helm, release)
		return installerSteps{
			upgrade: func() {
				helm.run(t, "upgrade", "kith", chartDir, namespace, "--reuse-values", "-f", "build/values.yaml", "--timeout="+fixture.WaitTimeout.String())
			},
			rollback:  func() { helm.run(t, "rollback", "kith", namespace) },
			uninstall: func() { helm.run(t, "uninstall", "kith", namespace) },
		}
	}
	old := filepath.Join(exportRelease(t, release), "deploy", "kith.yaml")
	s.kubectl.run(t, "apply", "-f", old)
	return installerSteps{
		upgrade:   func() { s.kubectl.run(t, "apply", "-f", "build/kith.yaml") },
		rollback:  func() { s.kubectl.run(t, "apply", "-f", old) },
		uninstall: func() { s.kubectl.run(t, "delete", "-f", "deploy/uninstall.yaml", "--ignore-not-found") },
	}
}

func (s *upgradeScenario) waitRollout(t *testing.T) {
	t.Helper()
	s.kubectl.run(t, "-n", "kith-system", "rollout", "status", "daemonset", "--timeout="+fixture.WaitTimeout.String())
}

func (s *upgradeScenario) startWorkloads(t *testing.T) {
	t.Helper()
	s.kubectl.apply(t, userObjects)
	s.waitRollout(t)
	s.kubectl.run(t, "wait", "node", "--all", "--for=condition=Ready", "--timeout="+fixture.WaitTimeout.String())
	s.kubectl.run(t, "wait", clusterPolicyCRD+"/banned", "--for=condition=Enforced", "--timeout="+fixture.WaitTimeout.String())
	first, second := s.Members[0], s.Members[1]
	pods := podManifest("app1", "app", first) + podManifest("app2", "app", second) +
		podManifest("banned", "banned", first) + podManifest("unlisted", "unlisted", second)
	s.kubectl.apply(t, pods)
	s.traffic = newTrafficGenerator(t, s.Cluster, s.kubectl)
	s.appPod, s.bannedPod = s.traffic.awaitPod(t, "app1"), s.traffic.awaitPod(t, "banned")
	remote, unlisted := s.traffic.awaitPod(t, "app2"), s.traffic.awaitPod(t, "unlisted")
	// The allowed flow from "banned" to "unlisted" is a control: it shows that the pod "banned" can send at all.
	for _, pair := range [][2]*window.Endpoint{{s.appPod, remote}, {remote, s.appPod}, {s.appPod, s.bannedPod}, {s.bannedPod, unlisted}} {
		s.traffic.startAllowedFlows(t, pair[0], pair[1])
	}
	for _, app := range []*window.Endpoint{s.appPod, remote} {
		s.traffic.startDeniedFlow(t, s.bannedPod, app)
		s.traffic.startDeniedFlow(t, unlisted, app)
	}
	s.checkUserObjectsUnchanged = s.kubectl.snapshotObjects(t, userObjects+pods+agentNamespaceYAML+gossipSecretYAML)
}

// startPod checks that the running agents attach a new pod and apply the policies to it.
func (s *upgradeScenario) startPod(t *testing.T, name string) {
	t.Helper()
	s.kubectl.apply(t, podManifest(name, "app", s.Members[1]))
	pod := s.traffic.awaitPod(t, name)
	s.traffic.startDeniedFlow(t, s.bannedPod, pod)
	s.traffic.startAllowedFlows(t, pod, s.appPod)
}

// rollout runs a command that must replace every agent pod, and checks that traffic and the user's objects survive.
func (s *upgradeScenario) rollout(t *testing.T, name string, command func()) {
	t.Helper()
	agents := func() string {
		return s.kubectl.run(t, "get", "pods", "-A", "-l", "app.kubernetes.io/name=kith", "--no-headers",
			"-o", "custom-columns=NAME:.metadata.name,IMAGE:.spec.containers[0].image")
	}
	before := agents()
	s.traffic.checkDuringRollout(t, name, func() {
		command()
		s.waitRollout(t)
	})
	after := agents()
	t.Logf("agents: %s", strings.Fields(after))
	for agent := range strings.Lines(before) {
		if strings.Contains(after, agent) {
			t.Errorf("%s did not replace %s", name, agent)
		}
	}
	s.checkUserObjectsUnchanged()
}

// rolloutKeepingNodesReady is like rollout, but also requires that no Node's Ready condition changes.
func (s *upgradeScenario) rolloutKeepingNodesReady(t *testing.T, name string, command func()) {
	t.Helper()
	transitions := func() string {
		return s.kubectl.run(t, "get", "nodes", "-o", `jsonpath={.items[*].status.conditions[?(@.type=="Ready")]['status','lastTransitionTime']}`)
	}
	before := transitions()
	s.rollout(t, name, command)
	if after := transitions(); after != before || strings.Count(after, "True") != len(s.Members) {
		t.Errorf("%s: a Node became NotReady: the conditions changed from %s to %s", name, before, after)
	}
}

// checkRestart restarts the upgraded agents while a non-root user owns the CNI directories, as on Kubespray clusters.
// The agents must still be able to install their plugins.
func (s *upgradeScenario) checkRestart(t *testing.T) {
	t.Helper()
	onNodes := func(command string) {
		for _, node := range s.Members {
			_, err := s.ExecOutput(node.Name, "sh", "-c", command)
			fixture.Must(t, err)
		}
	}
	onNodes("chown 1000:1000 /opt/cni/bin /etc/cni/net.d && rm /opt/cni/bin/kith-bandwidth")
	s.rolloutKeepingNodesReady(t, "restart", func() { s.kubectl.run(t, "-n", "kith-system", "rollout", "restart", "daemonset") })
	onNodes("test -x /opt/cni/bin/kith-bandwidth && chown 0:0 /opt/cni/bin /etc/cni/net.d")
}

// checkUninstall uninstalls Kith, and checks that the kernel keeps enforcing the policies. It tests allowed traffic
// only within a node, because traffic between nodes stops when wireguard-go exits.
func (s *upgradeScenario) checkUninstall(t *testing.T, command func()) {
	t.Helper()
	command()
	fixture.Eventually(t, func() error {
		if pods := s.kubectl.run(t, "-n", "kith-system", "get", "pods", "-o", "name"); pods != "" {
			return fmt.Errorf("pods remain after uninstalling:\n%s", pods)
		}
		return nil
	})
	s.traffic.startAllowedFlows(t, s.appPod, s.bannedPod)
	s.kubectl.checkUninstalled(t)
	s.checkUserObjectsUnchanged()
	t.Logf("%d denied packets sent", s.traffic.checkDenied(t, "uninstall"))
}
