//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"
)

// TestOversizedPolicyGetsExactlyOneEvent checks that a policy refused for its size gets one Event in total, not one per
// node.
func TestOversizedPolicyGetsExactlyOneEvent(t *testing.T) {
	t.Parallel() // safe, because the test mostly waits and its policy selects no pod
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	const namespace = "refused"
	t.Cleanup(func() {
		if _, err := sharedCluster.Kubectl(context.Background(), "delete", "namespace", namespace, "--ignore-not-found", "--wait=false"); err != nil {
			t.Error(err)
		}
	})
	// Each peer could match any pod, so it counts at full size toward the policy size limit (docs/reference/limits.md).
	var peers strings.Builder
	for i := range 40 {
		fmt.Fprintf(&peers, "{namespaceSelector: {matchExpressions: [{key: k%d, operator: Exists}]}}, ", i)
	}
	applyYAML(ctx, t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+namespace+"}\n")
	applyYAML(ctx, t, fmt.Sprintf("apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: large, namespace: %s}\n"+
		"spec: {podSelector: {matchLabels: {app: none}}, ingress: [{from: [%s]}]}\n", namespace, &peers))
	uid := kubectl(ctx, t, "-n", namespace, "get", "networkpolicy", "large", "-o", "jsonpath={.metadata.uid}")
	for {
		events := kubectl(ctx, t, "-n", namespace, "get", "events", "--field-selector", "reason=PolicyRefused,involvedObject.uid="+uid, "-o",
			"jsonpath={range .items[*]}{.message}{end}")
		if events != "" {
			if strings.Count(events, "spec.ingress[0]: ") != 1 {
				t.Errorf("got the events %s, want exactly one", events)
			}
			return
		}
		time.Sleep(time.Second)
	}
}
