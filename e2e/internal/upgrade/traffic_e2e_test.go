//go:build e2e

package upgrade

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/window"
)

// userObjects are objects of a user that must survive every upgrade step. Only the NetworkPolicy denies pods with the
// role "unlisted", and only the ClusterNetworkPolicy denies the role "banned", so the loss of either policy shows as
// delivered packets.
const userObjects = `
apiVersion: v1
kind: ConfigMap
metadata: {name: user-data, namespace: kith-system}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: apps, namespace: default}
spec:
  podSelector: {matchLabels: {role: app}}
  ingress: [{from: [{podSelector: {matchExpressions: [{key: role, operator: In, values: [app, banned]}]}}]}]
---
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: banned}
spec:
  tier: Admin
  priority: 10
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {role: app}}}}
  ingress: [{action: Deny, from: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {role: banned}}}}]}]
`

const (
	agentNamespaceYAML = "---\napiVersion: v1\nkind: Namespace\nmetadata: {name: kith-system}\n"
	gossipSecretYAML   = "---\napiVersion: v1\nkind: Secret\nmetadata: {name: kith-gossip, namespace: kith-system}\n"
)

func podManifest(name, role string, node cluster.Node) string {
	return fmt.Sprintf(`---
apiVersion: v1
kind: Pod
metadata: {name: %s, namespace: default, labels: {role: %s}}
spec: {nodeName: %s, automountServiceAccountToken: false, containers: [{name: pause, image: %q}]}
`, name, role, node.Name, artifacts.PauseImage)
}

// trafficGenerator sends a packet every 20 ms on each flow, from sockets in the pods' network namespaces.
type trafficGenerator struct {
	kubectl          clusterTool
	sender           *window.Sender
	podsByIP         sync.Map // maps a pod IP to the pod's network namespace (*window.Endpoint)
	udp, tcp, denied []*window.Flow
}

func newTrafficGenerator(t *testing.T, c *cluster.Cluster, kubectl clusterTool) *trafficGenerator {
	t.Helper()
	tr := &trafficGenerator{kubectl: kubectl, sender: window.StartSender(t.Context(), 20*time.Millisecond)}
	for _, node := range c.Members {
		root, err := c.NodeRootDir(node.Name)
		fixture.Must(t, err)
		site := window.WatchedNode{Node: node.Name, Root: root, Family: unix.AF_INET}
		fixture.Must(t, window.WatchPods(t.Context(), site, func(e *window.Endpoint) { tr.podsByIP.Store(e.Address.String(), e) }))
	}
	t.Cleanup(func() {
		for _, f := range slices.Concat(tr.udp, tr.tcp, tr.denied) {
			f.Stop()
		}
		for _, e := range tr.podsByIP.Range {
			fixture.Must(t, e.(*window.Endpoint).Close())
		}
	})
	return tr
}

// awaitPod waits until a pod is ready, and returns its network namespace.
func (tr *trafficGenerator) awaitPod(t *testing.T, name string) (end *window.Endpoint) {
	t.Helper()
	fixture.Eventually(t, func() error {
		ip := tr.kubectl.run(t, "wait", "pod/"+name, "--for=condition=Ready", "--timeout="+fixture.WaitTimeout.String(), "-o", "jsonpath={.status.podIP}")
		e, ok := tr.podsByIP.Load(strings.TrimSpace(ip))
		if !ok {
			return fmt.Errorf("pod %s: no network namespace has the IP %q", name, ip)
		}
		end = e.(*window.Endpoint)
		return nil
	})
	return end
}

// startAllowedFlows starts a UDP flow and a TCP connection that the policies allow.
func (tr *trafficGenerator) startAllowedFlows(t *testing.T, from, to *window.Endpoint) {
	t.Helper()
	udp, err := tr.sender.StartUDPFlow(from, to)
	fixture.Must(t, err)
	tr.udp = append(tr.udp, udp)
	waitDelivered(t, "UDP", udp)
	tcp, err := tr.sender.StartTCPFlow(from, to)
	fixture.Must(t, err)
	tr.tcp = append(tr.tcp, tcp)
}

// startDeniedFlow starts a UDP flow that the policies deny.
func (tr *trafficGenerator) startDeniedFlow(t *testing.T, from, to *window.Endpoint) {
	t.Helper()
	f, err := tr.sender.StartUDPFlow(from, to)
	fixture.Must(t, err)
	tr.denied = append(tr.denied, f)
}

// waitDelivered waits until each flow delivers a packet that was sent after the call. It fails the test for a TCP
// connection that was reset.
func waitDelivered(t *testing.T, protocol string, flows ...*window.Flow) {
	t.Helper()
	now := time.Now()
	fixture.Eventually(t, func() error {
		for _, f := range flows {
			if !f.Stats().LastDeliveredSentAt.After(now) {
				return fmt.Errorf("%s flow %s has stopped: %+v", protocol, f, f.Stats())
			}
		}
		return nil
	})
}

// checkDuringRollout runs a rollout, checks that every connection survives it, and logs the longest gap between two UDP
// packets. It logs flows within a node separately, as a baseline for the gaps that the test machine's load causes.
func (tr *trafficGenerator) checkDuringRollout(t *testing.T, name string, rollout func()) {
	t.Helper()
	start := time.Now()
	for _, f := range tr.udp {
		f.ResetStats(start)
	}
	waitDelivered(t, "UDP", tr.udp...)
	rollout()
	waitDelivered(t, "UDP", tr.udp...)
	waitDelivered(t, "TCP", tr.tcp...)
	var local, remote time.Duration
	for _, f := range tr.udp {
		if f.From.Node == f.To.Node {
			local = max(local, f.Stats().LongestGap)
		} else {
			remote = max(remote, f.Stats().LongestGap)
		}
	}
	t.Logf("%s took %.0f s; longest gap: %.2f s between nodes, %.2f s within a node", name, time.Since(start).Seconds(), remote.Seconds(), local.Seconds())
	tr.checkDenied(t, name)
}

// checkNoDelayedReset lets the agents run until they would have reset a connection that they mistake for a denied one.
func (tr *trafficGenerator) checkNoDelayedReset(t *testing.T) {
	t.Helper()
	time.Sleep(fixture.DefaultResetAfter + 15*time.Second)
	waitDelivered(t, "TCP", tr.tcp...)
}

// checkDenied returns the number of denied packets sent so far, and fails if any of them arrived.
func (tr *trafficGenerator) checkDenied(t *testing.T, step string) (sent int) {
	t.Helper()
	for _, f := range tr.denied {
		count := f.Stats()
		sent += count.Sent
		if count.Delivered > 0 {
			t.Errorf("%s: %s delivered %d of %d denied packets, the first at %s", step, f, count.Delivered, count.Sent, count.FirstArrival)
		}
	}
	return sent
}
