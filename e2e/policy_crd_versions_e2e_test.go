//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

const keepOutPolicy = `
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: keep-out}
spec:
  tier: Admin
  priority: 100
  subject: {pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: flows}}, podSelector: {matchLabels: {role: server}}}}
  ingress:
  - action: Deny
    from: [{pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: flows}}, podSelector: {matchLabels: {role: intruder}}}}]
`

// checkCRDVersionChanges changes which versions of the ClusterNetworkPolicy CRD are served, while only a
// ClusterNetworkPolicy keeps the intruder pods from the servers. The agents must follow the changes without breaking a
// flow or admitting an intruder.
func checkCRDVersionChanges(ctx context.Context, t *testing.T) {
	t.Helper()
	serve := func(v1alpha2, v1beta1 bool) {
		t.Helper()
		patch := fmt.Sprintf(`[{"op":"replace","path":"/spec/versions/0/served","value":%t},{"op":"replace","path":"/spec/versions/1/served","value":%t}]`, v1alpha2, v1beta1)
		kubectl(ctx, t, "patch", "crd", "clusternetworkpolicies.policy.networking.k8s.io", "--type=json", "-p", patch)
	}
	names := kubectl(ctx, t, "get", "crd", "clusternetworkpolicies.policy.networking.k8s.io", "-o", "jsonpath={.spec.versions[*].name}")
	if names != "v1alpha2 v1beta1" {
		t.Fatalf("the CRD has the versions %q: update this test", names)
	}
	applyYAML(ctx, t, keepOutPolicy)
	t.Cleanup(func() {
		serve(true, true)
		if _, err := sharedCluster.Kubectl(context.Background(), "delete", "clusternetworkpolicies", "--all"); err != nil {
			t.Error(err)
		}
	})
	awaitKeepOutEnforced(ctx, t, "v1beta1")
	kubectl(ctx, t, "-n", "flows", "delete", "networkpolicy", "clients-only")
	before := flowStates(ctx, t, "role=client")
	for i, step := range []struct {
		v1alpha2, v1beta1 bool
		patchVersion      string
	}{{true, false, "v1alpha2"}, {true, true, "v1beta1"}, {false, true, "v1beta1"}, {true, true, "v1alpha2"}}[:fixture.ShortOrFull(1, 4)] {
		serve(step.v1alpha2, step.v1beta1)
		patch := fmt.Sprintf(`{"spec":{"priority":%d}}`, 200+i)
		for end := time.Now().Add(waitTimeout); ; time.Sleep(500 * time.Millisecond) {
			_, err := sharedCluster.Kubectl(ctx, "patch", "clusternetworkpolicies."+step.patchVersion+".policy.networking.k8s.io", "keep-out", "--type=merge", "-p", patch)
			if err == nil {
				break
			}
			if time.Now().After(end) {
				t.Fatalf("%+v: %v", step, err)
			}
		}
		elapsed := awaitKeepOutEnforced(ctx, t, step.patchVersion)
		t.Logf("v1alpha2 served %t, v1beta1 %t: a change by %s is enforced after %s", step.v1alpha2, step.v1beta1, step.patchVersion, elapsed.Round(time.Millisecond))
	}
	for pod, s := range flowStates(ctx, t, "role=client") {
		if s.Broken != 0 || s.Open != before[pod].Open || s.Echoes <= before[pod].Echoes {
			t.Errorf("client %s: %+v, before %+v", pod, s, before[pod])
		}
	}
	checkIntrudersDenied(ctx, t)
}

// awaitKeepOutEnforced waits until all nodes enforce the current generation of the policy "keep-out", and returns the
// elapsed time.
func awaitKeepOutEnforced(ctx context.Context, t *testing.T, version string) time.Duration {
	t.Helper()
	start := time.Now()
	for ; ; time.Sleep(500 * time.Millisecond) {
		out, err := sharedCluster.Kubectl(ctx, "get", "clusternetworkpolicies."+version+".policy.networking.k8s.io", "keep-out", "-o",
			`jsonpath={.metadata.generation} {.status.conditions[?(@.type=="Enforced")].observedGeneration} {.status.conditions[?(@.type=="Enforced")].status}`)
		if f := strings.Fields(out); err == nil && len(f) == 3 && f[0] == f[1] && f[2] == "True" {
			return time.Since(start)
		}
		if time.Since(start) > waitTimeout {
			t.Fatalf("not enforced: %q, %v", out, err)
		}
	}
}
