//go:build e2e

package cleartext

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/guest"
	"github.com/kithnet/kith/e2e/internal/echo"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const kubeadmConfig = `{apiVersion: v1, kind: ConfigMap, metadata: {name: kubeadm-config, namespace: kube-system},
  data: {ClusterConfiguration: "networking: {podSubnet: '%s'}"}}`

// TestNoPodPayloadIsReadableByDefault uses a dual-stack cluster of three nodes with strict reverse path filtering. The
// first node runs the control plane, and the last one reboots and joins. If a guest kernel is selected, the second node
// runs on it, with kernel WireGuard. -run can select any subtest alone.
func TestNoPodPayloadIsReadableByDefault(t *testing.T) {
	base := fixture.Start(t, cluster.Spec{Name: "clear", Nodes: 3, Stack: cluster.Dual, Proxy: cluster.Proxy(os.Getenv("KITH_E2E_PROXY"))})
	echo.NewCluster(base)
	if hasGuest() {
		base.InstallKithWithGuestWorker("")
		if kind := readStatus(base).Nodes[1].Report.Device.Kind; kind != "kernel" {
			t.Fatalf("the guest's WireGuard is %q, want kernel", kind)
		}
	} else {
		base.Must(base.InstallKith(t.Context()))
		base.LoadImage("flows")
	}
	c := newTestCluster(base)
	for _, step := range []struct {
		name string
		run  func(testCluster)
	}{
		{"every path", checkEveryPath},
		{"reboot", checkReboot},
		{"reboot after a drain", checkRebootAfterDrain},
		{"reboot with a late kube-proxy", checkRebootWithLateKubeProxy},
		{"blocked tunnels", checkBlockedTunnels},
		{"join beside a stopped agent", checkJoinBesideStoppedAgent},
		{"join in a larger range", checkJoinInLargerRange}, // last, because the cluster keeps kubeadm's ConfigMap
	} {
		c.Step(step.name, func(base *fixture.Cluster) {
			c := testCluster{Cluster: base, nodes: c.nodes}
			c.requireNoCleartext(func() {
				c.startServers(c.nodes...)
				step.run(c)
			})
		})
	}
	if !t.Failed() {
		c.AwaitKith("status", 0)
	}
	c.Must(c.CheckNoDisagreement(t.Context(), ""))
}

func hasGuest() bool { return os.Getenv(guest.KernelEnv) != "" }

func checkEveryPath(c testCluster) { c.awaitPaths(c.tunneledPaths(allMessages()...)) }

func checkReboot(c testCluster) { rebootWithLateAgent(c, func() {}) }

// checkRebootAfterDrain leaves the runtime no sandbox for which it would call the CNI plugin. The hostNetwork pods stay,
// as those of a DaemonSet do.
func checkRebootAfterDrain(c testCluster) {
	rebootWithLateAgent(c, func() {
		c.KubectlWithTimeout("drain", c.nodes[2].Name, "--force", "--ignore-daemonsets", "--pod-selector=network!="+string(hostNetwork))
	})
}

// rebootWithLateAgent reboots a node whose hostNetwork pod sends to other nodes' pods, and whose ordinary pod sends to
// other nodes' IPs. The agent starts only after the hostNetwork pod has sent, so the test does not depend on a race.
func rebootWithLateAgent(c testCluster, beforeReboot func()) {
	n := c.nodes[2]
	hostSender := c.startSender(n, hostNetwork, c.nodes[1].podDestinations())
	podSender := c.startSender(n, podNetwork, c.otherNodeIPs(n))
	c.awaitReplies(hostSender, time.Time{})
	c.awaitReplies(podSender, time.Time{})
	beforeReboot()
	startAgent := c.holdContainer(n, installContainer)
	booted := c.boot(n)

	c.awaitRequests(hostSender, booted)
	c.awaitPaths(c.nodePaths()) // the rules that protect the pods must not cut the node off
	c.MustKubectl("uncordon", n.Name)
	c.MustApply(podSender.manifest)
	c.Must(c.checkAgentIsDown(n))

	startAgent()
	c.awaitReplies(hostSender, booted)
	c.awaitReplies(podSender, booted)
	c.awaitMesh(n, booted)
}

// checkRebootWithLateKubeProxy lets the agent become ready while packets for ClusterIPs still follow the default route.
func checkRebootWithLateKubeProxy(c testCluster) {
	n := c.nodes[2]
	destinations := c.nodes[1].podDestinations()
	byPodIP, byClusterIP := destinations[:1], destinations[1:]
	podSender, hostSender := c.startSender(n, podNetwork, byPodIP), c.startSender(n, hostNetwork, byClusterIP)
	c.awaitReplies(hostSender, time.Time{})
	startKubeProxy := c.holdKubeProxy(n)
	booted := c.boot(n)

	c.awaitReplies(podSender, booted)
	c.awaitRequests(hostSender, booted)
	if progress, err := c.readProgress(hostSender, booted); err != nil || progress.Replies[hostSender.paths[0].Name] > 0 {
		c.T.Fatalf("got the replies %v (%v), want none without kube-proxy", progress.Replies, err)
	}

	startKubeProxy()
	c.awaitReplies(hostSender, booted)
	c.Await("the boot guard is gone", func() error {
		if strings.Contains(c.RunOnNode(2, "nft list tables"), "kith_boot") {
			return errors.New("its table exists")
		}
		return nil
	})
	c.awaitMesh(n, booted)
}

// awaitMesh waits until a node that has booted runs its servers again, and every path works.
func (c testCluster) awaitMesh(n *node, booted time.Time) {
	c.awaitRebootedServers(n, booted)
	c.awaitPaths(c.tunneledPaths(smallUDP(), largeTCP()))
}

// awaitRebootedServers waits until a node is ready and runs its servers. Until the kubelet reports after the boot, the
// API server shows the old conditions and pod IPs.
func (c testCluster) awaitRebootedServers(n *node, booted time.Time) {
	c.startServers(n)
	c.Await(n.pod.name+" has started since the boot", func() error {
		text := c.MustKubectl("-n", namespace, "get", "pod", n.pod.name, "-o", "jsonpath={.status.containerStatuses[0].state.running.startedAt}")
		if started, err := time.Parse(time.RFC3339, text); err != nil || started.Before(booted) {
			return fmt.Errorf("got the start time %q", text)
		}
		return nil
	})
	c.KubectlWithTimeout("wait", "--for=condition=Ready", "node/"+n.Name)
	c.startServers(n)
}

// checkBlockedTunnels requires that only the tunneled paths fail while the node network drops WireGuard, also after a
// reboot. Every exchange uses kubectl exec, and so the kubelets.
func checkBlockedTunnels(c testCluster) {
	n := c.nodes[2]
	podSender := c.startSender(n, podNetwork, c.otherNodeIPs(n))
	c.awaitReplies(podSender, time.Time{})
	c.Must(c.BlockTunnels())
	unblock := sync.OnceFunc(func() { c.Must(c.UnblockTunnels()) })
	defer unblock()
	c.requireNoReplies(c.tunneledPaths(smallUDP(), largeTCP()))
	c.awaitPaths(c.controlPaths())

	booted := c.boot(n)
	c.awaitRequests(podSender, booted)
	c.awaitRebootedServers(n, booted)
	c.awaitPaths(c.controlPaths())
	c.requireNoReplies(c.tunneledPaths(smallUDP(), largeTCP()))

	unblock()
	c.awaitReplies(podSender, booted)
	c.awaitMesh(n, booted)
}

// requireNoReplies sends one request on each path, and fails the test if one is answered.
func (c testCluster) requireNoReplies(paths []path) {
	c.T.Helper()
	var replied []string
	c.Await(fmt.Sprint("the clients have tried ", len(paths), " paths"), func() error {
		results, err := c.exchange(paths)
		for name, r := range results {
			if r.Source.IsValid() {
				replied = append(replied, name)
			}
		}
		return err
	})
	slices.Sort(replied)
	if err := listError("paths work without a tunnel", replied); err != nil {
		c.T.Error(err)
	}
}

// checkJoinBesideStoppedAgent has neither podCIDRs nor kubeadm's range. The pods beside the stopped agent do not send
// to the new node's own IPs, which only a running agent can learn.
func checkJoinBesideStoppedAgent(c testCluster) {
	stopped, joining := c.nodes[1], c.nodes[2]
	oldCIDR := c.podCIDRs(joining)
	c.remove(joining)
	startAgent := c.holdContainer(stopped, agentContainer)
	c.Await("the agent has stopped", func() error { return c.checkAgentIsDown(stopped) })

	firstPod := c.join(joining)
	c.awaitRequests(firstPod, time.Time{})
	if got := c.podCIDRs(joining); got == oldCIDR {
		c.T.Fatalf("got the pod CIDRs %s again, want some that the stopped agent has never seen", got)
	}
	c.startServers(joining)
	toNewPod := c.startSender(stopped, hostNetwork, joining.podDestinations())
	c.awaitRequests(toNewPod, time.Time{})
	c.requireNoReplies(newPaths(stopped.pod.name, joining.podDestinations(), allMessages()...))
	c.Must(c.checkAgentIsDown(stopped))

	startAgent()
	c.awaitReplies(firstPod, time.Time{})
	c.awaitReplies(toNewPod, time.Time{})
	c.awaitPaths(c.tunneledPaths(smallUDP(), largeTCP()))
}

// checkJoinInLargerRange starts the agents with a small podSubnet. It then enlarges the range without restarting them,
// and registers a Node in the new part, as the allocator would once the old part is full.
func checkJoinInLargerRange(c testCluster) {
	const (
		smallRange, largeRange = "10.244.0.0/21,fd00:10:244::/60", "10.244.0.0/16,fd00:10:244::/56"
		newNode                = `{apiVersion: v1, kind: Node, metadata: {name: %s},
  spec: {podCIDR: 10.244.200.0/26, podCIDRs: [10.244.200.0/26, "fd00:10:244:c8::/64"]}}`
	)
	joining := c.nodes[2]
	c.remove(joining)
	c.MustApply(fmt.Sprintf(kubeadmConfig, smallRange))
	c.MustKubectl("-n", "kith-system", "rollout", "restart", "daemonset/kith")
	c.KubectlWithTimeout("-n", "kith-system", "rollout", "status", "daemonset/kith")
	// The new pod's IPs are not known yet, but its Service leads to it as soon as it runs.
	toService := []destination{{name: joining.pod.name + " by ClusterIP", ips: joining.pod.clusterIPs, port: serverPort}}
	senders := []sender{c.startSender(c.nodes[1], podNetwork, toService), c.startSender(c.nodes[1], hostNetwork, toService)}
	for _, s := range senders {
		c.awaitRequests(s, time.Time{})
	}

	c.MustApply(fmt.Sprintf(kubeadmConfig, largeRange))
	c.MustApply(fmt.Sprintf(newNode, joining.Name))
	senders = append(senders, c.join(joining))
	c.startServers(joining)
	if got := joining.pod.ips[0].String(); !strings.HasPrefix(got, "10.244.200.") {
		c.T.Fatalf("got the pod IP %s, want one in the new part of the range", got)
	}
	for _, s := range senders {
		c.awaitReplies(s, time.Time{})
	}
	c.awaitPaths(c.tunneledPaths(smallUDP(), largeTCP()))
}

func (c testCluster) podCIDRs(n *node) string {
	return c.MustKubectl("get", "node", n.Name, "-o", "jsonpath={.spec.podCIDRs}")
}
