//go:build e2e

package adopt

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// rolloutBaseConfig is the configuration that the steps of TestInstallReportsOnlyVerifiedSuccess start from.
const rolloutBaseConfig = "encryptNodes: true\ncni: {confDir: /etc/cni/net.d}\n"

// TestInstallReportsOnlyVerifiedSuccess runs `kith install` and `kith config` with changes that break a cluster, and
// on a cluster with a dead node.
func TestInstallReportsOnlyVerifiedSuccess(t *testing.T) {
	l := newTestCluster(t, 3, cluster.IPv4).withCheckoutBuild()
	l.MustKubectl("-n", "kube-system", "scale", "deployment/coredns", "--replicas=0")
	l.waitForNodes()
	l.rolloutStep("wrong CNI directory", (*testCluster).checkWrongCNIDirectoryFails)

	checkContains(t, l.runKith(0, "install", "--skip-preflight", "--config", writeTempFile(t, rolloutBaseConfig)), "Kith is ready")
	for i := range l.Members {
		l.apply(webServerPod(fmt.Sprint("web", i), l.nodeName(i)))
	}
	l.kubectlWithTimeout("wait", "pod", "--all", "--for=condition=Ready")

	l.rolloutStep("values keep their meaning", (*testCluster).checkValuesKeepTheirMeaning)
	l.rolloutStep("omitted encryptNodes is refused", (*testCluster).checkOmittedKeyIsRefused)
	l.rolloutStep("only a denying policy excuses a failed connection", (*testCluster).checkOnlyDenyingPolicyExcusesFailedConnection)
	l.rolloutStep("overlapping changes are not lost", (*testCluster).checkOverlappingChangesAreNotLost)
	l.rolloutStep("refused pods replace no agent", (*testCluster).checkRefusedPodsReplaceNoAgent)
	l.rolloutStep("deleted ConfigMap is reported", (*testCluster).checkDeletedConfigMapIsReported)
	l.rolloutStep("blocked port stops at the first node", (*testCluster).checkBlockedPortStopsRollout)
	l.rolloutStep("missing image replaces no agent", (*testCluster).checkMissingImageReplacesNoAgent)
	l.rolloutStep("dead node and raised limits", (*testCluster).checkDeadNodeDoesNotBlock)
	l.rolloutStep("pods from before a cleanup are reported", (*testCluster).checkPodsFromBeforeCleanupAreReported)
}

// rolloutStep runs a step as a subtest, so that the following steps run even if it fails.
func (c *testCluster) rolloutStep(name string, step func(*testCluster)) {
	c.T.Run(name, func(t *testing.T) {
		sub, inner := *c, *c.Cluster
		inner.T = t
		sub.Cluster = &inner
		step(&sub)
	})
}

// checkWebPodsConnect waits until the web pod on one node reaches the one on another.
func (c *testCluster) checkWebPodsConnect(from, to int) {
	c.T.Helper()
	ip := c.MustKubectl("get", "pod", fmt.Sprint("web", to), "-o", "jsonpath={.status.podIP}")
	eventually(c.T, func() error {
		_, err := c.Kubectl(c.T.Context(), "exec", fmt.Sprint("web", from), "--", "timeout", "3", "wget", "-qO-", "http://"+ip+":8080/hostname")
		return err
	})
}

// agentPods returns the name of each node's agent pod.
func (c *testCluster) agentPods() (names []string) {
	c.T.Helper()
	for i := range c.Members {
		names = append(names, c.MustKubectl("-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith",
			"--field-selector", "spec.nodeName="+c.nodeName(i), "-o", "name"))
	}
	return names
}

// untouchedNodes returns the indexes of the nodes whose agent pod is the same as in an earlier result of agentPods.
func (c *testCluster) untouchedNodes(before []string) (nodes []int) {
	c.T.Helper()
	for i, name := range c.agentPods() {
		if name == before[i] {
			nodes = append(nodes, i)
		}
	}
	return nodes
}

func (c *testCluster) checkWrongCNIDirectoryFails() {
	config := writeTempFile(c.T, "cni: {confDir: /var/lib/other/net.d}")
	// Require ready agents first, so that the next command fails because of the Nodes even on a slow machine.
	_ = c.kithCommand("install", "--image", c.image, "--skip-preflight", "--config", config, "--timeout=1s").Run()
	c.kubectlWithTimeout("-n", "kith-system", "rollout", "status", "daemonset/kith")
	checkContains(c.T, c.runKith(1, "install", "--skip-preflight", "--timeout=15s"), "NotReady", "cni.confDir", "Waiting")
	checkContains(c.T, c.runKith(1, "status", "--wait", "--timeout=3s"), "NotReady")
}

func (c *testCluster) checkValuesKeepTheirMeaning() {
	config := rolloutBaseConfig + "gossip:\n  port: 07000\nunderlay:\n  interface: 1.10\nflows:\n  # record: denied\n"
	checkContains(c.T, c.runKith(0, "install", "--dry-run", "--config", writeTempFile(c.T, config)), `port: "07000"`, `interface: "1.10"`)
	if out := c.runKith(2, "install", "--dry-run", "--config", writeTempFile(c.T, `"port\nKith is ready.": 1`)); strings.Contains(out, "\nKith is ready") {
		c.T.Errorf("got a line that the file's key started, want the key within the error's line:\n%s", out)
	}
}

func (c *testCluster) checkOmittedKeyIsRefused() {
	before := c.agentPods()
	checkContains(c.T, c.runKith(1, "install", "--skip-preflight", "--config", writeTempFile(c.T, "logLevel: debug")), "omits encryptNodes", "nothing was changed")
	checkContains(c.T, c.runKith(1, "config", "set", "stateDir=/var/lib/other"), "/var/lib/kith", "nothing was changed")
	checkContains(c.T, c.runKith(0, "config", "set", "logLevel=debug", "--dry-run"), "Cluster: ", "logLevel: info (default) -> debug")
	checkContains(c.T, c.runKith(0, "config", "view"), "encryptNodes: true")
	if got := c.untouchedNodes(before); len(got) != len(c.Members) {
		c.T.Errorf("got unchanged agents on the nodes %v, want all", got)
	}
}

func (c *testCluster) checkOnlyDenyingPolicyExcusesFailedConnection() {
	isolate := func(namespace string) {
		c.apply(`{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: guard}, spec: {tier: Admin, priority: 1,
  subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: ` + namespace + `}}}, ingress: [{action: Deny, from: [{namespaces: {}}]}]}}`)
	}
	isolate("kith-system")
	defer c.MustKubectl("delete", "clusternetworkpolicy", "guard")
	checkContains(c.T, c.runKith(0, "install", "--skip-preflight", "--timeout=30s"), "a policy denies", "guard", "Kith is installed")

	isolate("unrelated")
	c.runOnNode(1, `nft 'add table inet blocker; add chain inet blocker through { type filter hook forward priority -10; }
		add rule inet blocker through tcp dport 8080 drop'`)
	defer c.runOnNode(1, "nft delete table inet blocker")
	checkContains(c.T, c.runKith(1, "install", "--skip-preflight", "--timeout=30s"), "the pod network does not work")
}

func (c *testCluster) checkBlockedPortStopsRollout() {
	for i := range c.Members {
		c.runOnNode(i, `nft 'add table inet blocker; add chain inet blocker in { type filter hook input priority -10; }
			add rule inet blocker in udp dport 52000-52001 drop'`)
		defer c.runOnNode(i, "nft delete table inet blocker")
	}
	before := c.agentPods()
	out := c.runKith(1, "install", "--skip-preflight", "--config", writeTempFile(c.T, rolloutBaseConfig+"wireguard: {port: 52000}"))
	checkContains(c.T, out, "wireguard.port: 51820 (default) -> 52000", "tunnel", "install --rollback")
	untouched := c.untouchedNodes(before)
	if len(untouched) != 2 {
		c.T.Fatalf("got unchanged agents on the nodes %v, want two nodes", untouched)
	}

	// A node that reboots while the change is stopped must not receive it.
	c.Must(c.Restart(c.nodeName(untouched[1])))
	eventually(c.T, func() error {
		_, err := c.ExecRun(c.nodeName(untouched[1]), "sh", "-c", "ss -Hlun | grep :51820")
		return err
	})
	c.runOnNode(untouched[1], "nft add table inet blocker") // for the deferred deletion
	checkContains(c.T, c.runKith(1, "status"), "install --rollback")

	checkContains(c.T, c.runKith(0, "install", "--rollback"), "Kith is ready")
	if got := c.agentPods()[untouched[0]]; got != before[untouched[0]] {
		c.T.Errorf("got agent %s after the rollback, want %s, which the change never reached", got, before[untouched[0]])
	}
	c.runKith(0, "status", "--wait")
	c.checkWebPodsConnect(0, 1)
	c.checkWebPodsConnect(1, 2)
	checkContains(c.T, c.runKith(1, "install", "--rollback"), "no unfinished change")
}

func (c *testCluster) checkMissingImageReplacesNoAgent() {
	before := c.agentPods()
	out := c.runKith(1, "install", "--skip-preflight", "--image", "localhost/INVALID", "--timeout=1m")
	if got := c.untouchedNodes(before); len(got) != len(c.Members) {
		c.T.Errorf("got unchanged agents on the nodes %v, want all", got)
		c.runKith(0, "install", "--skip-preflight", "--image", c.image)
	}
	checkContains(c.T, out, "InvalidImageName", "No agent was replaced")
}

func (c *testCluster) checkDeadNodeDoesNotBlock() {
	dead := c.nodeName(2)
	c.Must(c.Cut(dead))
	c.kubectlWithTimeout("wait", "node", dead, "--for=condition=Ready=Unknown")
	c.MustKubectl("-n", "kith-system", "set", "resources", "daemonset/kith", "-c", "agent", "--limits=memory=3Gi")

	// The port is open this time, and nodes with the old and the new port must work together.
	out := c.runKith(1, "install", "--timeout=2m", "--config", writeTempFile(c.T, rolloutBaseConfig+"wireguard: {port: 52000}"))
	if got := c.MustKubectl("-n", "kith-system", "get", "daemonset/kith", "-o", "jsonpath={.spec.template.spec.containers[0].resources.limits.memory}"); got != "3Gi" {
		c.T.Errorf("got the memory limit %s, want 3Gi as set with kubectl", got)
	}
	checkContains(c.T, out, "warning NodeUnreachable", "2 reachable nodes", "unreachable: "+dead)
	for i := range 2 {
		c.runOnNode(i, "ss -Hlun | grep :52000")
	}
	c.checkWebPodsConnect(0, 1)

	c.Must(c.Heal(dead))
	c.runKith(0, "status", "--wait")
	c.runOnNode(2, "ss -Hlun | grep :52000")
	c.checkWebPodsConnect(2, 0)
}

func (c *testCluster) checkPodsFromBeforeCleanupAreReported() {
	c.runKith(0, "uninstall", "--cleanup", "--yes")
	wait := c.startKithUntil("Applied the manifests", "install", "--image", c.image, "--skip-preflight")
	c.runKith(1, "status", "--wait", "--timeout=30s")
	code, out := wait()
	if code != 1 {
		c.T.Errorf("got the exit code %d, want 1", code)
	}
	checkContains(c.T, out, "default/web0", "default/web1", "default/web2", "recreate them")
}

// TestInstallAfterKubectlRollbackKeepsNodesReady rolls back to the last release whose CNI plugin makes a Node NotReady
// while its agent is replaced. kubectl leaves the version label of the newer manifests in place, so the next upgrade
// must not rely on it.
func TestInstallAfterKubectlRollbackKeepsNodesReady(t *testing.T) {
	l := newTestCluster(t, 1, cluster.IPv4).withCheckoutBuild()
	l.MustKubectl("-n", "kube-system", "scale", "deployment/coredns", "--replicas=0")
	l.waitForNodes()
	l.runKith(0, "install", "--image", l.image, "--skip-preflight")

	builder, dir, release := newBuilder(t), t.TempDir(), artifacts.Releases()[1]
	old, err := builder.ReleaseImage(t.Context(), release)
	fixture.Must(t, err)
	fixture.Must(t, builder.Export(t.Context(), release.Commit, dir, "deploy"))
	l.MustKubectl("-n", "kith-system", "delete", "daemonset/kith-wireguard", "--cascade=foreground")
	fixture.Must(t, l.Install(t.Context(), old, filepath.Join(dir, "deploy", "kith.yaml")))
	checkContains(t, l.MustKubectl("-n", "kith-system", "get", "daemonset/kith", "-o", "jsonpath={.spec.template.metadata.labels}"), "app.kubernetes.io/version")

	readySince := func() string {
		return l.MustKubectl("get", "nodes", "-o", `jsonpath={.items[*].status.conditions[?(@.type=="Ready")].lastTransitionTime}`)
	}
	before := readySince()
	l.runKith(0, "install", "--image", l.image, "--skip-preflight")
	checkContains(t, l.MustKubectl("-n", "kith-system", "get", "events", "-o", "name"), "kith-pre-upgrade-")
	if after := readySince(); after != before {
		t.Errorf("got a Node that is Ready since %s, want since %s", after, before)
	}
}
