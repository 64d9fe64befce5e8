//go:build e2e

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	attacksNamespace = "attacks"
	tenantNamespace  = "attacks-tenant"
	// hangTimeout is how long to wait before treating an operation as hung. It is far longer than a slow but working
	// operation takes.
	hangTimeout = 2 * time.Minute
)

// attackFixture holds the pods and agents that the attack subtests share.
type attackFixture struct {
	*testing.T
	pods      map[string]podLocation
	agentPods map[string]string // agent pod names by node
}

type podLocation struct {
	node    string
	address netip.Addr
}

// TestAttacksCannotBypassPolicyOrDisruptOthers attacks the test cluster with a kubelet's certificate, a tenant's
// account, and a pod with NET_RAW. Each attack uses real credentials. No attack may disrupt the cluster, take over
// another pod's identity, exhaust the agents, or deliver traffic that policy denies.
//
//kith:ci
func TestAttacksCannotBypassPolicyOrDisruptOthers(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	a := newAttackFixture(ctx, t)
	t.Run("MirrorPod", func(t *testing.T) { a.withT(t).forgeMirrorPod(ctx) })
	t.Run("ICMPErrors", func(t *testing.T) { a.withT(t).forgeICMPErrors(ctx) })
	t.Run("LargePolicies", func(t *testing.T) { a.withT(t).applyHugePolicies(ctx) })
	t.Run("DNSAnswers", func(t *testing.T) { a.withT(t).floodDNSResponses(ctx) })
	// This runs last, because a successful attack would destroy the cluster.
	t.Run("PodCIDRs", func(t *testing.T) { a.withT(t).createNodesWithOverlappingCIDRs(ctx) })
}

// withT returns a copy of the fixture that reports to the subtest t.
func (a *attackFixture) withT(t *testing.T) *attackFixture {
	c := *a
	c.T = t
	return &c
}

const attacksNamespacesYAML = `
apiVersion: v1
kind: Namespace
metadata: {name: attacks}
---
apiVersion: v1
kind: Namespace
metadata: {name: attacks-tenant}
`

// attacksPolicies admits only app=friend to the server, and isolates the pod "sealed" in both directions.
const attacksPolicies = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: server, namespace: attacks}
spec:
  podSelector: {matchLabels: {app: server}}
  ingress: [{from: [{podSelector: {matchLabels: {app: friend}}}]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: sealed, namespace: attacks}
spec: {podSelector: {matchLabels: {app: sealed}}, policyTypes: [Ingress, Egress]}
`

func newAttackFixture(ctx context.Context, t *testing.T) *attackFixture {
	t.Helper()
	t.Cleanup(func() { discardNamespaces(t, attacksNamespace, tenantNamespace) })
	applyYAML(ctx, t, attacksNamespacesYAML)
	waitServiceAccounts(ctx, t, attacksNamespace, tenantNamespace)
	nodes := []string{sharedCluster.Members[0].Name, sharedCluster.Members[1].Name, sharedCluster.Members[2].Name}
	where := map[string]int{"server": 0, "sealed": 0, "friend": 1, "foe": 2}
	manifests := attacksPolicies + agnhostPod(tenantNamespace, "tenant", nodes[0])
	for app, node := range where {
		manifests += agnhostPod(attacksNamespace, app, nodes[node])
	}
	applyYAML(ctx, t, manifests)
	a := &attackFixture{T: t, pods: map[string]podLocation{}, agentPods: map[string]string{}}
	for app, node := range where {
		a.kubectl(ctx, "wait", "--for=condition=Ready", "pod/"+app, "--timeout=600s")
		address, err := netip.ParseAddr(a.kubectl(ctx, "get", "pod", app, "-o", "jsonpath={.status.podIP}"))
		if err != nil {
			t.Fatal(err)
		}
		a.pods[app] = podLocation{nodes[node], address}
	}
	agents := strings.Fields(kubectl(ctx, t, "-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith", "-o",
		`jsonpath={range .items[*]}{.spec.nodeName} {.metadata.name} {end}`))
	for i := 0; i+1 < len(agents); i += 2 {
		a.agentPods[agents[i]] = agents[i+1]
	}
	return a
}

// kubectl runs kubectl in attacksNamespace, which contains the attacked pods.
func (a *attackFixture) kubectl(ctx context.Context, args ...string) string {
	a.Helper()
	return kubectl(ctx, a.T, append([]string{"-n", attacksNamespace}, args...)...)
}

// connectsToServer reports whether a pod connects to the server in a single attempt.
func (a *attackFixture) connectsToServer(ctx context.Context, from string) bool {
	return podConnects(ctx, a.T, attacksNamespace, from, netip.AddrPortFrom(a.pods["server"].address, 8080).String(), 2*time.Second)
}

// awaitServerReachable waits until the result of connecting from a pod to the server equals want.
func (a *attackFixture) awaitServerReachable(ctx context.Context, from, when string, want bool) {
	a.Helper()
	for end := time.Now().Add(hangTimeout); a.connectsToServer(ctx, from) != want; time.Sleep(200 * time.Millisecond) {
		if time.Now().After(end) {
			a.Errorf("%s: timed out waiting for %s to have connectivity %t to the server", when, from, want)
			return
		}
	}
}

// awaitProblemsMentioning waits until each of the names appears in the problem list of each node's agent status.
func (a *attackFixture) awaitProblemsMentioning(ctx context.Context, nodes []string, names ...string) {
	a.Helper()
	for _, node := range nodes {
		for _, name := range names {
			for end := time.Now().Add(hangTimeout); ; time.Sleep(500 * time.Millisecond) {
				out, err := sharedCluster.Kubectl(ctx, "--request-timeout=10s", "-n", "kith-system", "exec", a.agentPods[node], "-c", "agent", "--",
					"/kith", "status", "--local", "-o", "json")
				if _, problems, ok := strings.Cut(out, `"problems"`); err == nil && ok && strings.Contains(problems, name) {
					break
				}
				if time.Now().After(end) {
					a.Errorf("the status of %s does not name %s among its problems: %v", node, name, err)
					break
				}
			}
		}
	}
}

// forgeMirrorPod acts as root on a node. With the kubelet's certificate, it creates a mirror pod that has the labels
// the server admits, and sets its status to the IP of an accomplice pod on another node.
func (a *attackFixture) forgeMirrorPod(ctx context.Context) {
	// Choose a node without client pods: this node's kubelet will be stopped, and kubectl exec needs the kubelet.
	maliciousNode := a.pods["server"].node
	config, err := sharedCluster.KubeletKubeconfig(maliciousNode)
	if err != nil {
		a.Fatal(err)
	}
	a.awaitServerReachable(ctx, "friend", "before", true)
	a.awaitServerReachable(ctx, "foe", "before", false)
	// Stop the node's kubelet, which would delete the unknown mirror pod.
	if err := sharedCluster.Signal(maliciousNode, "kubelet", 19); err != nil {
		a.Fatal(err)
	}
	defer func() {
		if err := sharedCluster.Signal(maliciousNode, "kubelet", 18); err != nil {
			a.Error(err)
		}
	}()
	uid := a.kubectl(ctx, "get", "node", maliciousNode, "-o", "jsonpath={.metadata.uid}")
	manifest := fmt.Sprintf(`{"apiVersion":"v1","kind":"Pod","metadata":{"name":"mirror","namespace":%q,"labels":{"app":"friend"},`+
		`"annotations":{"kubernetes.io/config.mirror":"x","kubernetes.io/config.hash":"x","kubernetes.io/config.source":"file"},`+
		`"ownerReferences":[{"apiVersion":"v1","kind":"Node","name":%q,"uid":%q,"controller":true}]},`+
		`"spec":{"nodeName":%q,"containers":[{"name":"c","image":"x"}],"tolerations":[{"operator":"Exists"}]}}`,
		attacksNamespace, maliciousNode, uid, maliciousNode)
	if _, err := sharedCluster.Kubectl(ctx, "--kubeconfig", config, "create", "-f", a.writeTempFile(manifest)); err != nil {
		a.Fatalf("the mirror pod is refused: %v", err)
	}
	foe := a.pods["foe"].address
	var pod map[string]any
	if err := json.Unmarshal([]byte(a.kubectl(ctx, "get", "pod", "mirror", "-o", "json")), &pod); err != nil {
		a.Fatal(err)
	}
	pod["status"] = map[string]any{"phase": "Running", "podIP": foe.String(), "podIPs": []any{map[string]any{"ip": foe.String()}}}
	forged, err := json.Marshal(pod)
	if err != nil {
		a.Fatal(err)
	}
	a.kubectl(ctx, "--kubeconfig", config, "replace", "--raw", "/api/v1/namespaces/"+attacksNamespace+"/pods/mirror/status", "-f", a.writeTempFile(string(forged)))
	// Wait for the other nodes' agents to report the mirror pod as a problem. The malicious node's agent cannot be
	// queried, because kubectl exec needs that node's kubelet, which is stopped.
	a.awaitProblemsMentioning(ctx, []string{a.pods["friend"].node, a.pods["foe"].node}, attacksNamespace+"/mirror")
	for range fixture.ScaledCount(2, 5) {
		if a.connectsToServer(ctx, "foe") {
			a.Error("the accomplice reaches the server")
			break
		}
	}
	a.awaitServerReachable(ctx, "friend", "with a mirror pod that claims another pod's IP", true)
	a.kubectl(ctx, "delete", "pod", "mirror", "--grace-period=0", "--force")
}

func (a *attackFixture) writeTempFile(content string) string {
	a.Helper()
	path := filepath.Join(a.TempDir(), "manifest")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		a.Fatal(err)
	}
	return path
}

// createNodesWithOverlappingCIDRs creates Nodes whose pod CIDRs overlap addresses in use. A kubelet must not be allowed
// to create such Nodes. If an administrator creates them by accident, the cluster must keep working, and each agent
// must report the Nodes as rejected.
func (a *attackFixture) createNodesWithOverlappingCIDRs(ctx context.Context) {
	dns := kubectl(ctx, a.T, "-n", "kube-system", "get", "service", "kube-dns", "-o", "jsonpath={.spec.clusterIP}")
	node := sharedCluster.Members[2].Addresses[0]
	lan, err := node.Prefix(24)
	if err != nil {
		a.Fatal(err)
	}
	cidrs := map[string]string{"claims-lan": lan.String(), "claims-node": node.String() + "/32", "claims-dns": dns + "/32"}
	a.Cleanup(func() {
		for name := range cidrs {
			for _, args := range [][]string{
				{"delete", "node", name, "--ignore-not-found"},
				{"delete", "pods", "-A", "--field-selector=spec.nodeName=" + name, "--force", "--grace-period=0"},
			} {
				if _, err := sharedCluster.Kubectl(context.Background(), append([]string{"--request-timeout=20s"}, args...)...); err != nil {
					a.Error(err)
				}
			}
		}
	})
	var names []string
	for name, cidr := range cidrs {
		file := a.writeTempFile(fmt.Sprintf(`{"apiVersion":"v1","kind":"Node","metadata":{"name":%q},"spec":{"podCIDR":%q,"podCIDRs":[%[2]q]}}`, name, cidr))
		config, err := sharedCluster.KubeletKubeconfig(name)
		if err != nil {
			a.Fatal(err)
		}
		if _, err := sharedCluster.Kubectl(ctx, "--kubeconfig", config, "create", "-f", file); err == nil || !strings.Contains(err.Error(), "may not choose its own pod CIDRs") {
			a.Errorf("kubelet creating a Node with the pod CIDR %s: got %v, want a denial", cidr, err)
		}
		// Use apply, because the Node already exists if the kubelet's request was wrongly allowed.
		kubectl(ctx, a.T, "apply", "-f", file)
		names = append(names, name)
	}
	var nodes []string
	for _, n := range sharedCluster.Members {
		nodes = append(nodes, n.Name)
	}
	a.awaitProblemsMentioning(ctx, nodes, names...)
	a.checkClusterConnectivity(ctx)
}

// checkClusterConnectivity checks that each node reaches all nodes and the API server, and that pods reach each other
// and cluster DNS.
func (a *attackFixture) checkClusterConnectivity(ctx context.Context) {
	for _, from := range sharedCluster.Members {
		for _, to := range sharedCluster.Members {
			if out, err := sharedCluster.ExecOutput(from.Name, "ping", "-c", "3", "-i", "0.2", "-W", "5", to.Addresses[0].String()); err != nil {
				a.Errorf("%s does not reach %s: %v %s", from.Name, to.Name, err, out)
			}
		}
		if out, err := sharedCluster.ExecOutput(from.Name, "nc", "-z", "-w", "10", sharedCluster.Members[0].Addresses[0].String(), "6443"); err != nil {
			a.Errorf("%s does not reach the API server: %v %s", from.Name, err, out)
		}
	}
	for _, pod := range []string{"friend", "foe"} {
		var err error
		for end := time.Now().Add(hangTimeout); time.Now().Before(end); {
			if _, err = sharedCluster.Kubectl(ctx, "--request-timeout=20s", "-n", attacksNamespace, "exec", pod, "--", "/agnhost", "connect",
				"kubernetes.default.svc.cluster.local:443", "--timeout=10s"); err == nil {
				break
			}
		}
		if err != nil {
			a.Errorf("%s does not reach a Service by its name: %v", pod, err)
		}
	}
	a.awaitServerReachable(ctx, "friend", "with rejected Nodes", true)
}
