//go:build e2e

package rollout

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// rolloutBaseConfig is the configuration that the steps of TestInstallReportsOnlyVerifiedSuccess start from.
const rolloutBaseConfig = "encryptNodes: true\ncni: {confDir: /etc/cni/net.d}\n"

// TestInstallReportsOnlyVerifiedSuccess runs `kith install` and `kith config` with changes that break a cluster, and
// on a cluster with a dead node.
func TestInstallReportsOnlyVerifiedSuccess(t *testing.T) {
	l := fixture.StartForInstaller(t, cluster.Spec{Name: "rollout", Nodes: 3})
	l.MustKubectl("-n", "kube-system", "scale", "deployment/coredns", "--replicas=0")
	l.Step("wrong CNI directory", checkWrongCNIDirectoryFails)

	fixture.CheckContains(t, l.RunKith(0, "install", "--skip-preflight", "--config", fixture.WriteTempFile(t, rolloutBaseConfig)), "Kith is ready")
	for i := range l.Members {
		l.MustApply(fixture.WebServerPod(fmt.Sprint("web", i), l.NodeName(i)))
	}
	l.KubectlWithTimeout("wait", "pod", "--all", "--for=condition=Ready")

	l.Step("values keep their meaning", checkValuesKeepTheirMeaning)
	l.Step("omitted encryptNodes is refused", checkOmittedKeyIsRefused)
	l.Step("only a denying policy excuses a failed connection", checkOnlyDenyingPolicyExcusesFailedConnection)
	l.Step("overlapping changes are not lost", checkOverlappingChangesAreNotLost)
	l.Step("refused pods replace no agent", checkRefusedPodsReplaceNoAgent)
	l.Step("deleted ConfigMap is reported", checkDeletedConfigMapIsReported)
	l.Step("blocked port stops at the first node", checkBlockedPortStopsRollout)
	l.Step("missing image replaces no agent", checkMissingImageReplacesNoAgent)
	l.Step("dead node and raised limits", checkDeadNodeDoesNotBlock)
	l.Step("pods from before a cleanup are reported", checkPodsFromBeforeCleanupAreReported)
}

// checkWebPodsConnect waits until the web pod on one node reaches the one on another.
func checkWebPodsConnect(c *fixture.Cluster, from, to int) {
	c.T.Helper()
	ip := c.MustKubectl("get", "pod", fmt.Sprint("web", to), "-o", "jsonpath={.status.podIP}")
	fixture.Eventually(c.T, func() error {
		_, err := c.Kubectl(c.T.Context(), "exec", fmt.Sprint("web", from), "--", "timeout", "3", "wget", "-qO-", "http://"+ip+":8080/hostname")
		return err
	})
}

// agentPods returns the name of each node's agent pod.
func agentPods(c *fixture.Cluster) (names []string) {
	c.T.Helper()
	for i := range c.Members {
		names = append(names, c.MustKubectl("-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith",
			"--field-selector", "spec.nodeName="+c.NodeName(i), "-o", "name"))
	}
	return names
}

// untouchedNodes returns the indexes of the nodes whose agent pod is the same as in an earlier result of agentPods.
func untouchedNodes(c *fixture.Cluster, before []string) (nodes []int) {
	c.T.Helper()
	for i, name := range agentPods(c) {
		if name == before[i] {
			nodes = append(nodes, i)
		}
	}
	return nodes
}

func checkWrongCNIDirectoryFails(c *fixture.Cluster) {
	config := fixture.WriteTempFile(c.T, "cni: {confDir: /var/lib/other/net.d}")
	// Wait for ready agents first. On a slow machine, the next command would otherwise time out on the agents instead
	// of the NotReady Nodes.
	_ = c.KithCommand("install", "--image", c.Image, "--skip-preflight", "--config", config, "--timeout=1s").Run()
	c.KubectlWithTimeout("-n", "kith-system", "rollout", "status", "daemonset/kith")
	fixture.CheckContains(c.T, c.RunKith(1, "install", "--skip-preflight", "--timeout=15s"), "NotReady", "cni.confDir", "Waiting")
	fixture.CheckContains(c.T, c.RunKith(1, "status", "--wait", "--timeout=3s"), "NotReady")
}

func checkValuesKeepTheirMeaning(c *fixture.Cluster) {
	config := rolloutBaseConfig + "gossip:\n  port: 07000\nunderlay:\n  interface: 1.10\nflows:\n  # record: denied\n"
	fixture.CheckContains(c.T, c.RunKith(0, "install", "--dry-run", "--config", fixture.WriteTempFile(c.T, config)), `port: "07000"`, `interface: "1.10"`)
	if out := c.RunKith(2, "install", "--dry-run", "--config", fixture.WriteTempFile(c.T, `"port\nKith is ready.": 1`)); strings.Contains(out, "\nKith is ready") {
		c.T.Errorf("got a line that the file's key started, want the key within the error's line:\n%s", out)
	}
}

func checkOmittedKeyIsRefused(c *fixture.Cluster) {
	before := agentPods(c)
	fixture.CheckContains(c.T, c.RunKith(1, "install", "--skip-preflight", "--config", fixture.WriteTempFile(c.T, "logLevel: debug")), "omits encryptNodes", "nothing was changed")
	fixture.CheckContains(c.T, c.RunKith(1, "config", "set", "stateDir=/var/lib/other"), "/var/lib/kith", "nothing was changed")
	fixture.CheckContains(c.T, c.RunKith(0, "config", "set", "logLevel=debug", "--dry-run"), "Cluster: ", "logLevel: info (default) -> debug")
	fixture.CheckContains(c.T, c.RunKith(0, "config", "view"), "encryptNodes: true")
	if got := untouchedNodes(c, before); len(got) != len(c.Members) {
		c.T.Errorf("got unchanged agents on the nodes %v, want all", got)
	}
}

func checkOnlyDenyingPolicyExcusesFailedConnection(c *fixture.Cluster) {
	isolate := func(namespace string) {
		c.MustApply(`{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: guard}, spec: {tier: Admin, priority: 1,
  subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: ` + namespace + `}}}, ingress: [{action: Deny, from: [{namespaces: {}}]}]}}`)
	}
	isolate("kith-system")
	defer c.MustKubectl("delete", "clusternetworkpolicy", "guard")
	fixture.CheckContains(c.T, c.RunKith(0, "install", "--skip-preflight", "--timeout=30s"), "a policy denies", "guard", "Kith is installed")

	isolate("unrelated")
	c.RunOnNode(1, `nft 'add table inet blocker; add chain inet blocker through { type filter hook forward priority -10; }
		add rule inet blocker through tcp dport 8080 drop'`)
	defer c.RunOnNode(1, "nft delete table inet blocker")
	fixture.CheckContains(c.T, c.RunKith(1, "install", "--skip-preflight", "--timeout=30s"), "the pod network does not work")
}

func checkBlockedPortStopsRollout(c *fixture.Cluster) {
	for i := range c.Members {
		c.RunOnNode(i, `nft 'add table inet blocker; add chain inet blocker in { type filter hook input priority -10; }
			add rule inet blocker in udp dport 52000-52001 drop'`)
		defer c.RunOnNode(i, "nft delete table inet blocker")
	}
	before := agentPods(c)
	out := c.RunKith(1, "install", "--skip-preflight", "--config", fixture.WriteTempFile(c.T, rolloutBaseConfig+"wireguard: {port: 52000}"))
	fixture.CheckContains(c.T, out, "wireguard.port: 51820 (default) -> 52000", "tunnel", "install --rollback")
	untouched := untouchedNodes(c, before)
	if len(untouched) != 2 {
		c.T.Fatalf("got unchanged agents on the nodes %v, want two nodes", untouched)
	}

	// A node that reboots while the change is stopped must not receive it.
	c.Must(c.PowerCycle(c.NodeName(untouched[1])))
	fixture.Eventually(c.T, func() error {
		_, err := c.ExecOutput(c.NodeName(untouched[1]), "sh", "-c", "ss -Hlun | grep :51820")
		return err
	})
	c.RunOnNode(untouched[1], "nft add table inet blocker") // the reboot removed the table that the deferred call deletes
	fixture.CheckContains(c.T, c.RunKith(1, "status"), "install --rollback")

	fixture.CheckContains(c.T, c.RunKith(0, "install", "--rollback"), "Kith is ready")
	if got := agentPods(c)[untouched[0]]; got != before[untouched[0]] {
		c.T.Errorf("got agent %s after the rollback, want %s, which the change never reached", got, before[untouched[0]])
	}
	c.RunKith(0, "status", "--wait")
	checkWebPodsConnect(c, 0, 1)
	checkWebPodsConnect(c, 1, 2)
	fixture.CheckContains(c.T, c.RunKith(1, "install", "--rollback"), "no unfinished change")
}

func checkMissingImageReplacesNoAgent(c *fixture.Cluster) {
	before := agentPods(c)
	out := c.RunKith(1, "install", "--skip-preflight", "--image", "localhost/INVALID", "--timeout=1m")
	if got := untouchedNodes(c, before); len(got) != len(c.Members) {
		c.T.Errorf("got unchanged agents on the nodes %v, want all", got)
		c.RunKith(0, "install", "--skip-preflight", "--image", c.Image)
	}
	fixture.CheckContains(c.T, out, "InvalidImageName", "No agent was replaced")
}

func checkDeadNodeDoesNotBlock(c *fixture.Cluster) {
	dead := c.NodeName(2)
	c.Must(c.Disconnect(dead))
	c.KubectlWithTimeout("wait", "node", dead, "--for=condition=Ready=Unknown")
	c.MustKubectl("-n", "kith-system", "set", "resources", "daemonset/kith", "-c", "agent", "--limits=memory=3Gi")

	// The port is open this time, and nodes with the old and the new port must work together.
	out := c.RunKith(1, "install", "--timeout=2m", "--config", fixture.WriteTempFile(c.T, rolloutBaseConfig+"wireguard: {port: 52000}"))
	if got := c.MustKubectl("-n", "kith-system", "get", "daemonset/kith", "-o", "jsonpath={.spec.template.spec.containers[0].resources.limits.memory}"); got != "3Gi" {
		c.T.Errorf("got the memory limit %s, want 3Gi as set with kubectl", got)
	}
	fixture.CheckContains(c.T, out, "warning NodeUnreachable", "2 reachable nodes", "unreachable: "+dead)
	for i := range 2 {
		c.RunOnNode(i, "ss -Hlun | grep :52000")
	}
	checkWebPodsConnect(c, 0, 1)

	c.Must(c.Reconnect(dead))
	c.RunKith(0, "status", "--wait")
	c.RunOnNode(2, "ss -Hlun | grep :52000")
	checkWebPodsConnect(c, 2, 0)
}

func checkPodsFromBeforeCleanupAreReported(c *fixture.Cluster) {
	c.RunKith(0, "uninstall", "--cleanup", "--yes")
	wait := startKithUntil(c, "Applied the manifests", "install", "--image", c.Image, "--skip-preflight")
	c.RunKith(1, "status", "--wait", "--timeout=30s")
	code, out := wait()
	if code != 1 {
		c.T.Errorf("got the exit code %d, want 1", code)
	}
	fixture.CheckContains(c.T, out, "default/web0", "default/web1", "default/web2", "recreate them")
}
