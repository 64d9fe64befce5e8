//go:build e2e

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const floodNamespace = "commit-flood"

// floodPolicies isolate the pod "isolated" by a NetworkPolicy, and protect the pod "protected" from the client by an
// Admin Deny.
const floodPolicies = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: first, namespace: commit-flood}
spec: {podSelector: {matchLabels: {app: isolated}}, ingress: [{from: [{podSelector: {matchLabels: {app: protected}}}]}]}
---
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: commit-flood}
spec:
  tier: Admin
  priority: 10
  subject: {pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: commit-flood}}, podSelector: {matchLabels: {app: protected}}}}
  ingress:
  - {action: Deny, from: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: client}}}}]}
`

// TestNoDeniedPacketLeaksDuringCommits makes an agent commit ruleset changes while a pod floods a server with datagrams
// that every version of the ruleset denies.
func TestNoDeniedPacketLeaksDuringCommits(t *testing.T) {
	fixture.SkipUnlessFull(t, "repeats the kernel test TestRulesetUpdatesUnderFloodLeakNoPacket on a cluster")
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	node := sharedCluster.Members[1].Name
	pods := startFloodPods(ctx, t, node)
	config, err := clientcmd.BuildConfigFromFlags("", sharedCluster.Kubeconfig())
	if err != nil {
		t.Fatal(err)
	}
	config.QPS = -1
	client := kubernetes.NewForConfigOrDie(config)
	policies := client.NetworkingV1().NetworkPolicies(floodNamespace)
	second := &networkingv1.NetworkPolicy{ObjectMeta: metav1.ObjectMeta{Name: "second"}}
	second.Spec.PodSelector.MatchLabels = map[string]string{"app": "isolated"}
	for _, c := range []struct {
		name, server string
		change       func(n int) error
	}{
		{"SecondPolicy", "isolated", func(n int) error {
			if n%2 == 1 {
				return policies.Delete(ctx, second.Name, metav1.DeleteOptions{})
			}
			// Create each policy name twice in a row, so that half of the policies are new to the agent, and the other
			// half match a chain that the agent has just stopped using.
			second.Name = fmt.Sprint("second-", n/4)
			_, err := policies.Create(ctx, second, metav1.CreateOptions{})
			return err
		}},
		{"RelabelClient", "protected", func(n int) error {
			patch := fmt.Appendf(nil, `{"metadata":{"labels":{"round":"%d"}}}`, n)
			_, err := client.CoreV1().Pods(floodNamespace).Patch(ctx, "client", types.MergePatchType, patch, metav1.PatchOptions{})
			return err
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			pods.T = t
			delivered := countDatagrams(t, pods.listenUDP(c.server, 9000))
			sender, target := pods.listenUDP("client", 9001), udpAddr(pods.pods[c.server].address, 9000)
			sent, stop := startUDPFlood(sender, target)
			defer stop()
			want, start := uint64(10_000), agentCommitCount(ctx, t, node)
			commits := uint64(0)
			for n := 0; commits < want; commits = agentCommitCount(ctx, t, node) - start {
				for end := n + int(min(want-commits+10, 1000)); n < end; n++ {
					if err := c.change(n); err != nil {
						t.Fatal(err)
					}
				}
			}
			stop()
			// As a positive control, the server must receive a datagram from its own node. Otherwise a count of zero
			// denied datagrams would prove nothing.
			awaitControlDatagram(ctx, t, node, target, delivered)
			t.Logf("%d commits, %d denied datagrams sent, %d delivered", commits, sent.Load(), delivered.denied.Load())
			if delivered.denied.Load() > 0 || sent.Load() == 0 {
				t.Errorf("got %d of %d denied datagrams delivered, want none", delivered.denied.Load(), sent.Load())
			}
		})
	}
}

// startFloodPods starts the client and both servers on one node, and returns when the client is denied.
func startFloodPods(ctx context.Context, t *testing.T, node string) *attackFixture {
	t.Helper()
	t.Cleanup(func() {
		objects := []string{"delete", "namespace/" + floodNamespace, "clusternetworkpolicy/" + floodNamespace, "--ignore-not-found", "--timeout=600s"}
		if _, err := sharedCluster.Kubectl(context.Background(), objects...); err != nil {
			t.Error(err)
		}
	})
	applyYAML(ctx, t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+floodNamespace+"}\n")
	waitServiceAccounts(ctx, t, floodNamespace)
	names, manifests := []string{"client", "isolated", "protected"}, floodPolicies
	for _, name := range names {
		manifests += agnhostPod(floodNamespace, name, node)
	}
	applyYAML(ctx, t, manifests)
	kubectl(ctx, t, "-n", floodNamespace, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s")
	pods := &attackFixture{T: t, pods: map[string]podLocation{}}
	for _, name := range names {
		ip := kubectl(ctx, t, "-n", floodNamespace, "get", "pod", name, "-o", "jsonpath={.status.podIP}")
		pods.pods[name] = podLocation{node, netip.MustParseAddr(ip)}
	}
	return pods
}

// startUDPFlood sends datagrams as fast as it can until stop is called.
func startUDPFlood(from net.PacketConn, to net.Addr) (sent *atomic.Int64, stop func()) {
	sent = new(atomic.Int64)
	var stopped atomic.Bool
	var sender sync.WaitGroup
	sender.Go(func() {
		for payload := []byte("denied"); !stopped.Load(); {
			if _, err := from.WriteTo(payload, to); err == nil {
				sent.Add(1)
			}
		}
	})
	return sent, func() { stopped.Store(true); sender.Wait() }
}

type datagramCounts struct{ denied, control atomic.Int64 }

// countDatagrams counts what a socket receives until it is closed.
func countDatagrams(t *testing.T, server net.PacketConn) *datagramCounts {
	t.Helper()
	counts := new(datagramCounts)
	go func() {
		buffer := make([]byte, 64)
		for n, _, err := server.ReadFrom(buffer); err == nil; n, _, err = server.ReadFrom(buffer) {
			if string(buffer[:n]) == "denied" {
				counts.denied.Add(1)
			} else {
				counts.control.Add(1)
			}
		}
	}()
	return counts
}

// awaitControlDatagram sends control datagrams to a pod from the pod's own node, whose traffic policies do not filter,
// until one arrives.
func awaitControlDatagram(ctx context.Context, t *testing.T, node string, to net.Addr, counts *datagramCounts) {
	t.Helper()
	for ; counts.control.Load() == 0; time.Sleep(100 * time.Millisecond) {
		err := nsenter.Path("/run/netns/"+node, func() error {
			conn, err := net.Dial("udp", to.String())
			if err != nil {
				return err
			}
			defer conn.Close()
			_, err = conn.Write([]byte("control"))
			return err
		})
		if err != nil || ctx.Err() != nil {
			t.Fatalf("the control datagram does not arrive: %v, %v", err, ctx.Err())
		}
	}
}

// agentCommitCount returns the number of nftables transactions that a node's agent has applied.
func agentCommitCount(ctx context.Context, t *testing.T, node string) uint64 {
	t.Helper()
	pod := kubectl(ctx, t, "-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith", "--field-selector=spec.nodeName="+node, "-o", "name")
	var status fixture.AgentStatus
	out := kubectl(ctx, t, "-n", "kith-system", "exec", pod, "-c", "agent", "--", "/kith", "status", "--local", "-o", "json")
	if err := json.Unmarshal([]byte(out), &status); err != nil || status.Apply.Transactions == 0 {
		t.Fatalf("read the agent's status: %v: %s", err, out)
	}
	return status.Apply.Transactions
}
