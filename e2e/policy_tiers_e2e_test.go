//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
)

const tiersNamespaceYAML = `
apiVersion: v1
kind: Namespace
metadata: {name: tiers}
`

const tiersPods = `
apiVersion: v1
kind: Pod
metadata: {name: server, namespace: tiers, labels: {app: server}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: server
    image: ` + artifacts.AgnhostImage + `
    args: [netexec, --http-port=8080]
    readinessProbe: {httpGet: {path: /healthz, port: 8080}, periodSeconds: 1, timeoutSeconds: 5}
---
apiVersion: v1
kind: Service
metadata: {name: server, namespace: tiers}
spec: {selector: {app: server}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: tiers, labels: {app: client}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {name: client, image: "` + artifacts.AgnhostImage + `", args: [pause]}
`

// clusterPolicyYAML returns a ClusterNetworkPolicy that selects the pods of an app in the namespace "tiers".
func clusterPolicyYAML(name, tier, app, rules string) string {
	return `
---
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: ` + name + `}
spec:
  tier: ` + tier + `
  priority: 10
  subject: {pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: tiers}}, podSelector: {matchLabels: {app: ` + app + `}}}}
  ` + rules
}

const allowAllPolicy = `
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: open, namespace: tiers}
spec: {podSelector: {}, policyTypes: [Ingress, Egress], ingress: [{}], egress: [{}]}
`

// TestPolicyTiersApplyInPrecedenceOrder applies Admin, NetworkPolicy and Baseline policies in turn, and checks the
// resulting connectivity. The kubelet's probes must pass throughout.
//
//kith:ci
func TestPolicyTiersApplyInPrecedenceOrder(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	t.Cleanup(func() {
		kubectl(context.Background(), t, "delete", "clusternetworkpolicies", "--all")
		discardNamespaces(t, "tiers")
	})
	applyYAML(ctx, t, tiersNamespaceYAML)
	waitServiceAccounts(ctx, t, "tiers")
	applyYAML(ctx, t, tiersPods)
	for _, pod := range []string{"server", "client"} {
		kubectlInTiers(ctx, t, "wait", "--for=condition=Ready", "pod/"+pod, "--timeout=600s")
	}
	address := func(pod, field string) string {
		return kubectlInTiers(ctx, t, "get", "pod", pod, "-o", "jsonpath={.status."+field+"}")
	}
	server, service := address("server", "podIP")+":8080", kubectlInTiers(ctx, t, "get", "service", "server", "-o", "jsonpath={.spec.clusterIP}")+":80"
	ownKubelet := address("client", "hostIP") + ":10250"
	paths := map[string][2]string{"server": {"client", server}, "node": {"client", ownKubelet}, "itself": {"server", service}}
	fromAll := `ingress: [{action: Deny, from: [{namespaces: {}}]}]`
	toNodes := `egress: [{action: Deny, to: [{nodes: {}}, {networks: [0.0.0.0/0]}]}]`
	for _, step := range []struct{ name, apply, remove, wantReachable string }{
		{"no policy", "", "", "server node itself"},
		{"Admin denies", clusterPolicyYAML("admin", "Admin", "server", fromAll), "", "node"},
		{"Admin denies over NetworkPolicy", allowAllPolicy, "", "node"},
		{"Admin passes", clusterPolicyYAML("admin", "Admin", "server", strings.ReplaceAll(fromAll, "Deny", "Pass")), "", "server node itself"},
		{"NetworkPolicy over Baseline", clusterPolicyYAML("baseline", "Baseline", "client", toNodes), "", "server node itself"},
		{"Baseline", "", "networkpolicy/open", "itself"},
		{"Admin over Baseline", clusterPolicyYAML("first", "Admin", "client", strings.ReplaceAll(toNodes, "Deny", "Accept")), "", "server node itself"},
	} {
		if step.apply != "" {
			applyYAML(ctx, t, step.apply)
		}
		if step.remove != "" {
			kubectlInTiers(ctx, t, "delete", step.remove)
		}
		var tried sync.WaitGroup
		for name, path := range paths {
			tried.Go(func() {
				if want := strings.Contains(step.wantReachable, name); !awaitReachability(ctx, t, path[0], path[1], want) {
					t.Errorf("%s: %s to %s (%s): timed out, want reachable %t", step.name, path[0], path[1], name, want)
				}
			})
		}
		tried.Wait()
		if ready := address("server", `conditions[?(@.type=="Ready")].status`); ready != "True" {
			t.Errorf("%s: the server is not ready: its probes do not pass", step.name)
		}
	}
	awaitPoliciesEnforced(ctx, t)
	checkAddressAnnotations(ctx, t)
}

// checkAddressAnnotations checks that each agent annotates its Node with the Node addresses that are really on the
// node's interfaces. Policy rules that accept traffic for node peers match only those addresses.
func checkAddressAnnotations(ctx context.Context, t *testing.T) {
	t.Helper()
	for _, m := range sharedCluster.Members {
		published := kubectl(ctx, t, "get", "node", m.Name, "-o", `jsonpath={.metadata.annotations.kith\.network/addresses}`)
		internal := strings.Fields(kubectl(ctx, t, "get", "node", m.Name, "-o", `jsonpath={.status.addresses[?(@.type=="InternalIP")].address}`))
		if published != strings.Join(internal, ",") || published == "" {
			t.Errorf("the agent of %s publishes the addresses %q, want %q", m.Name, published, internal)
		}
	}
}

// awaitPoliciesEnforced waits until each policy's conditions show that it is accepted, and enforced on all nodes.
func awaitPoliciesEnforced(ctx context.Context, t *testing.T) {
	t.Helper()
	nodes := len(strings.Fields(kubectlInTiers(ctx, t, "get", "nodes", "-o", "name")))
	want := fmt.Sprintf("Accepted=True Enforced=True enforced on %d of %d nodes", nodes, nodes)
	for _, name := range []string{"admin", "baseline", "first"} {
		output := ""
		for end := time.Now().Add(time.Minute); output != want; time.Sleep(time.Second) {
			output = kubectlInTiers(ctx, t, "get", "clusternetworkpolicy", name, "-o", `jsonpath=Accepted={.status.conditions[?(@.type=="Accepted")].status} `+
				`Enforced={.status.conditions[?(@.type=="Enforced")].status} {.status.conditions[?(@.type=="Enforced")].message}`)
			if time.Now().After(end) {
				t.Errorf("policy %s: got conditions %q, want %q", name, output, want)
				break
			}
		}
	}
}

func kubectlInTiers(ctx context.Context, t *testing.T, args ...string) string {
	t.Helper()
	out, err := sharedCluster.Kubectl(ctx, append([]string{"-n", "tiers"}, args...)...)
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(out)
}

// awaitReachability tries up to 20 times to connect from a pod to an address. It returns true as soon as an attempt's
// success equals want, and false if that never happens.
func awaitReachability(ctx context.Context, t *testing.T, pod, address string, want bool) bool {
	t.Helper()
	for range 20 {
		if podConnects(ctx, t, "tiers", pod, address, 2*time.Second) == want {
			return true
		}
		time.Sleep(500 * time.Millisecond)
	}
	return false
}
