//go:build e2e

package uninstall

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// The state directories of the test. They are in a directory that the lab keeps across a reboot. The first one is
// shared with other software.
const (
	sharedStateDir = "/var/log/shared"
	movedStateDir  = "/var/log/moved"
	foreignFile    = sharedStateDir + "/other-software.key"
)

// TestUninstallAndDirectoryChanges uses one cluster for changes of Kith's directories and for each way to uninstall.
func TestUninstallAndDirectoryChanges(t *testing.T) {
	shared := fixture.StartForInstaller(t, cluster.Spec{Name: "removal", Nodes: 2})
	shared.MustKubectl("-n", "kube-system", "scale", "deployment/coredns", "--replicas=0")
	for _, tt := range []struct {
		name string
		run  func(*fixture.Cluster)
	}{
		{"Helm", checkHelmLifecycle},
		{"GitOps", checkUninstallWithGitOps},
		{"DeadNode", checkCleanupWithDeadNode},
		{"Sites", checkUninstallWithSites},
		{"NoRecord", checkCleanupWithoutRecord},
		{"Manifest", checkDirectoryChangesByManifest},
	} {
		shared.Step(tt.name, func(c *fixture.Cluster) {
			defer resetAfterFailure(c)
			for i := range c.Members {
				c.RunOnNode(i, "mkdir -p "+sharedStateDir+" && echo secret >"+foreignFile)
			}
			tt.run(c)
		})
	}
}

// resetAfterFailure removes what a failed subtest has left, so that the next one starts without Kith.
func resetAfterFailure(c *fixture.Cluster) {
	if !c.T.Failed() {
		return
	}
	c.T.Log(c.Kubectl(c.T.Context(), "-n", "kith-system", "get", "pods", "-o", "wide"))
	c.MustKubectl("delete", "pods", "--all", "--force")
	c.MustKubectl("delete", "-f", fixture.RepoPath(c.T, "deploy/uninstall.yaml"), "--ignore-not-found")
	c.MustKubectl("label", "nodes", "--all", "kith.network/site-")
	for i := range c.Members {
		c.RunOnNode(i, "rm -rf /var/lib/kith-install/*")
	}
	for range 2 { // the first run may report the keys that the loop deletes
		c.T.Log(c.TryKith("uninstall", "--cleanup", "--yes", "--image", c.Image))
		for i := range c.Members {
			c.RunOnNode(i, "rm -rf /var/lib/kith-install/* /var/log/shared /var/log/moved /var/log/net.d /run/other")
		}
	}
}

func renderManifest(c *fixture.Cluster, config string) string {
	c.T.Helper()
	return fixture.RunCommand(c.T, "", nil, c.KithCommand("install", "--dry-run", "--image", c.Image, "--config", fixture.WriteTempFile(c.T, config)).Args...)
}

func applyManifest(c *fixture.Cluster, manifest string) {
	c.T.Helper()
	c.MustKubectl("apply", "--server-side", "--force-conflicts", "-f", fixture.WriteTempFile(c.T, manifest))
}

func rollOutManifest(c *fixture.Cluster, manifest string) {
	c.T.Helper()
	applyManifest(c, manifest)
	c.KubectlWithTimeout("-n", "kith-system", "rollout", "status", "daemonset/kith-wireguard")
	c.KubectlWithTimeout("-n", "kith-system", "rollout", "status", "daemonset/kith")
}

func waitForNoKithPods(c *fixture.Cluster) {
	c.T.Helper()
	fixture.Eventually(c.T, func() error {
		if pods := c.MustKubectl("-n", "kith-system", "get", "pods", "-o", "name"); pods != "" {
			return fmt.Errorf("pods remain: %s", pods)
		}
		return nil
	})
}

// connectNodes connects from one node to kube-proxy on the other, whose port is not exempt from node encryption.
func connectNodes(c *fixture.Cluster, from int) error {
	_, err := c.ExecOutput(c.NodeName(from), "curl", "-sS", "-m", "10", fmt.Sprintf("http://%s:10256/healthz", c.Members[1-from].Addresses[0]))
	return err
}

func checkNodesConnect(c *fixture.Cluster, step string) {
	c.T.Helper()
	for from := range 2 {
		if err := connectNodes(c, from); err != nil {
			c.T.Errorf("%s: node %s cannot connect to the other node: %v", step, c.NodeName(from), err)
		}
	}
}

// checkNodesConnectDuring fails if a connection between the nodes fails while action runs, or after it.
func checkNodesConnectDuring(c *fixture.Cluster, step string, action func()) {
	c.T.Helper()
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-stop:
				return
			case <-time.After(200 * time.Millisecond):
				checkNodesConnect(c, "during "+step)
			}
		}
	}()
	defer func() { close(stop); <-stopped }()
	action()
	checkNodesConnect(c, "after "+step)
}

func routeToOtherNode(c *fixture.Cluster, from int) string {
	return c.RunOnNode(from, fmt.Sprintf("ip route get %s ipproto tcp dport 10256", c.Members[1-from].Addresses[0]))
}

func waitForNodeTrafficInTunnel(c *fixture.Cluster) {
	c.T.Helper()
	for from := range 2 {
		fixture.Eventually(c.T, func() error {
			if route := routeToOtherNode(c, from); !strings.Contains(route, "dev kith") {
				return fmt.Errorf("node traffic does not use the tunnel: %s", route)
			}
			return connectNodes(c, from)
		})
	}
}

// checkNodeIsClean fails if a node has Kith's files or network state, or has lost the file of other software.
func checkNodeIsClean(c *fixture.Cluster, node int) {
	c.T.Helper()
	left := c.RunOnNode(node, `find /etc/cni/net.d /opt/cni/bin /var/lib/kith /var/lib/kith-install /run/kith /run/other \
		/var/log/shared /var/log/moved /var/log/net.d ! -type d 2>/dev/null || true
		{ ip -o link; nft list tables; find /etc/systemd; } | grep kith || true; ip rule | grep 'proto 75' || true`)
	if strings.TrimSpace(left) != foreignFile {
		c.T.Errorf("node %s: want only %s, got:\n%s", c.NodeName(node), foreignFile, left)
	}
}

func checkClusterIsClean(c *fixture.Cluster) {
	c.T.Helper()
	checkNodeIsClean(c, 0)
	checkNodeIsClean(c, 1)
	c.CheckNoLeftovers("the cleanup", `annotation kith\.network/|^\S+/kith`)
}

// checkHelmLifecycle installs with node encryption and other directories, tries to change stateDir, and uninstalls.
func checkHelmLifecycle(c *fixture.Cluster) {
	checkout := filepath.Dir(c.BuildDir)
	helm := []string{fixture.ToolPath(c.T, "helm"), "--kubeconfig", c.Kubeconfig(), "-n", "kith-system"}
	fixture.RunCommand(c.T, checkout, nil, append(helm, "install", "kith", "deploy/helm/kith", "-f", "build/values.yaml", "--create-namespace", "--wait",
		"--set", "config.encryptNodes=true,config.stateDir="+sharedStateDir)...)
	waitForNodeTrafficInTunnel(c)

	upgrade := append(helm, "upgrade", "kith", "deploy/helm/kith", "--reuse-values", "--dry-run=server", "--set", "config.stateDir="+movedStateDir)
	refusal := fixture.RunCommand(c.T, checkout, nil, append([]string{"sh", "-c", `"$@" 2>&1 >/dev/null || echo failed`, "sh"}, upgrade...)...)
	fixture.CheckContains(c.T, refusal, "failed", sharedStateDir, movedStateDir, "Move the state directory")

	checkNodesConnectDuring(c, "helm uninstall", func() {
		fixture.RunCommand(c.T, checkout, nil, append(helm, "uninstall", "kith")...)
		waitForNoKithPods(c)
	})
	c.RunKith(0, "uninstall", "--cleanup", "--yes", "--image", c.Image)
	checkClusterIsClean(c)
}

// checkUninstallWithGitOps follows the advice of kith uninstall --prepare. It imitates a sync by Flux with a server-side
// apply under Flux's field manager.
func checkUninstallWithGitOps(c *fixture.Cluster) {
	sync := func(manifest string) {
		c.MustKubectl("apply", "--server-side", "--force-conflicts", "--field-manager=kustomize-controller", "-f", fixture.WriteTempFile(c.T, manifest))
		c.KubectlWithTimeout("-n", "kith-system", "rollout", "status", "daemonset")
	}
	manifest := renderManifest(c, "encryptNodes: true")
	sync(manifest)
	waitForNodeTrafficInTunnel(c)
	c.MustKith("uninstall", 1, "Flux", "installs Kith again", "not confirmed")
	c.MustKith("uninstall --prepare", 1, "Flux", "Commit encryptNodes: false", "not confirmed")
	c.MustKubectl("get", "validatingadmissionpolicybinding/kith-annotations") // a preparation would delete it

	// Like a kustomize patch, this edit restarts no agent.
	manifest = strings.Replace(manifest, "    encryptNodes: true\n", "    encryptNodes: false\n", 1)
	sync(manifest)
	const restart = "-n kith-system rollout restart daemonset/kith --field-manager=flux-client-side-apply"
	c.MustKith("uninstall --prepare", 1, "still run with encryptNodes", restart)
	checkNodesConnectDuring(c, "the removal from the repository", func() {
		c.MustKubectl(strings.Fields(restart)...)
		c.AwaitKith("uninstall --prepare", 1, "Node encryption is off", "not confirmed")
		c.MustKith("uninstall --prepare --yes", 0, "are Unknown")
		c.MustKubectl("delete", "-f", fixture.RepoPath(c.T, "deploy/uninstall.yaml"), "--ignore-not-found")
		waitForNoKithPods(c)
	})
	c.RunKith(0, "uninstall", "--cleanup", "--yes", "--image", c.Image)
	checkClusterIsClean(c)
}

// checkCleanupWithDeadNode disconnects a node just before the cleanup, so that its Node is still Ready.
func checkCleanupWithDeadNode(c *fixture.Cluster) {
	rollOutManifest(c, renderManifest(c, "encryptNodes: true"))
	waitForNodeTrafficInTunnel(c)
	dead := c.NodeName(1)
	c.Must(c.Disconnect(dead))
	out, code := c.TryKith("uninstall", "--cleanup", "--yes", "--timeout=90s")
	c.Must(c.Reconnect(dead))
	if c.T.Log(out); code != 1 {
		c.T.Errorf("got exit code %d with a dead node, want 1", code)
	}
	fixture.CheckContains(c.T, out, "Waiting for", "Cleaned up 1 of 2 nodes", dead, "kith uninstall --cleanup")
	checkNodeIsClean(c, 0)

	waitForNoKithPods(c) // shows that the returning node reaches the API server
	c.KubectlWithTimeout("wait", "node/"+dead, `--for=jsonpath={.status.conditions[?(@.type=="MemoryPressure")].status}=False`)
	fixture.CheckContains(c.T, c.RunKith(0, "uninstall", "--cleanup", "--yes", "--timeout=90s"), "Cleaned up all 2 nodes")
	checkClusterIsClean(c)
	checkNodesConnect(c, "after the second cleanup")
}

// checkUninstallWithSites puts the nodes into two sites. They can also reach each other without Kith.
func checkUninstallWithSites(c *fixture.Cluster) {
	c.MustKubectl("label", "node", c.NodeName(1), "kith.network/site=home")
	c.MustKubectl("annotate", "node", c.NodeName(0), fmt.Sprint("mesh.kith.network/endpoint=", c.Members[0].Addresses[0]))
	rollOutManifest(c, renderManifest(c, "stateDir: "+sharedStateDir))
	waitForNodeTrafficInTunnel(c)
	checkNodesConnectDuring(c, "kith uninstall", func() { c.RunKith(0, "uninstall", "--yes") })
	c.MustKubectl("get", "--raw", "/api/v1/nodes/"+c.NodeName(1)+"/proxy/healthz", "--request-timeout=30s")
	c.RunKith(0, "uninstall", "--cleanup", "--yes", "--timeout=90s")
	checkNodesConnect(c, "after the cleanup")
	checkClusterIsClean(c)

	rollOutManifest(c, renderManifest(c, "{}"))
	waitForNodeTrafficInTunnel(c)
	checkNodesConnectDuring(c, "kith uninstall --cleanup", func() { c.RunKith(0, "uninstall", "--cleanup", "--yes") })
	c.MustKubectl("label", "node", c.NodeName(1), "kith.network/site-")
	c.MustKubectl("annotate", "node", c.NodeName(0), "mesh.kith.network/endpoint-")
}

// checkCleanupWithoutRecord cleans up when nothing names the state directory. It deletes the nodes' records of their
// directories, and the configuration that a plain uninstall saves.
func checkCleanupWithoutRecord(c *fixture.Cluster) {
	config := "encryptNodes: true\nstateDir: " + sharedStateDir
	rollOutManifest(c, renderManifest(c, config))
	waitForNodeTrafficInTunnel(c)
	checkNodesConnectDuring(c, "kith uninstall", func() { c.RunKith(0, "uninstall", "--yes") })
	c.MustKubectl("-n", "kith-system", "delete", "configmap/kith-uninstall", "--ignore-not-found")
	for i := range c.Members {
		c.RunOnNode(i, "rm -f /var/lib/kith-install/*")
	}
	for range 2 { // the second run finds no other trace of Kith, and must still not report success
		fixture.CheckContains(c.T, c.RunKith(1, "uninstall", "--cleanup", "--yes", "--image", c.Image), "private keys were not found", "--config")
	}
	c.RunKith(0, "uninstall", "--cleanup", "--yes", "--config", fixture.WriteTempFile(c.T, config))
	checkClusterIsClean(c)
}

func connectPods(c *fixture.Cluster) error {
	ip := c.MustKubectl("get", "pod/b", "-o", "jsonpath={.status.podIP}")
	_, err := c.Kubectl(c.T.Context(), "exec", "a", "--", "timeout", "10", "wget", "-qO-", "http://"+ip+":8080/hostname")
	return err
}

// checkDirectoryChangesByManifest changes the directories with kubectl, which bypasses the checks of the CLI and the
// chart, so only the agents can refuse a change. It follows the manual's procedure to move the state directory, and
// then cleans up without any configuration.
func checkDirectoryChangesByManifest(c *fixture.Cluster) {
	moved := "stateDir: " + movedStateDir
	first, second := renderManifest(c, "stateDir: "+sharedStateDir), renderManifest(c, moved)
	third := renderManifest(c, moved+"\nrunDir: /run/other\ncni: {confDir: /var/log/net.d}")
	rollOutManifest(c, first)
	c.MustApply(fixture.WebServerPod("a", c.NodeName(0)) + fixture.WebServerPod("b", c.NodeName(1)))
	c.KubectlWithTimeout("wait", "pod/a", "pod/b", "--for=condition=Ready")
	fixture.Eventually(c.T, func() error { return connectPods(c) })

	applyManifest(c, second)
	var message string
	fixture.Eventually(c.T, func() error {
		message = c.MustKubectl("-n", "kith-system", "get", "pods", "-o", "jsonpath={.items[*].status.containerStatuses[*].lastState.terminated.message}")
		if message == "" && updatedAgents(c) != "2" {
			return fmt.Errorf("no agent has refused to start, and the rollout has not reached the second node")
		}
		return nil
	})
	fixture.CheckContains(c.T, message, sharedStateDir, movedStateDir, "Move the state directory")
	if err := connectPods(c); err != nil || updatedAgents(c) != "1" {
		c.T.Fatalf("after a change of stateDir: %s agents updated, want 1; pod connection: %v", updatedAgents(c), err)
	}

	c.MustKubectl("-n", "kith-system", "delete", "daemonset", "kith", "--cascade=foreground")
	for i := range c.Members {
		c.RunOnNode(i, fmt.Sprintf("mkdir -p %[2]s && cp -a %[1]s/. %[2]s/ && rm %[2]s/other-software.key", sharedStateDir, movedStateDir))
	}
	c.Must(connectPods(c))
	c.RunKith(0, "install", "--skip-preflight", "--image", c.Image, "--config", fixture.WriteTempFile(c.T, moved))
	c.Must(connectPods(c))

	rollOutManifest(c, third)
	fixture.Poller{Timeout: time.Minute, Interval: time.Second}.Await(c.T, "the pods connect after a change of runDir", func() error { return connectPods(c) })
	fixture.CheckContains(c.T, c.MustKubectl("-n", "kith-system", "exec", "daemonset/kith", "--", "/kith", "status", "--local", "-o", "json"), `"ready": true`)

	c.MustKubectl("delete", "pod/a", "pod/b", "--force")
	c.MustKubectl("delete", "-f", fixture.RepoPath(c.T, "deploy/uninstall.yaml"), "--ignore-not-found")
	waitForNoKithPods(c)
	c.Must(c.PowerCycle(c.NodeName(1)))
	c.WaitForNodes()
	c.RunKith(0, "uninstall", "--cleanup", "--yes", "--image", c.Image)
	checkClusterIsClean(c)
}

func updatedAgents(c *fixture.Cluster) string {
	return c.MustKubectl("-n", "kith-system", "get", "daemonset/kith", "-o", "jsonpath={.status.updatedNumberScheduled}")
}
