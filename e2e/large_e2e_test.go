//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"
)

// TestConditionsAboveFiftyNodes adds Nodes that seem to have an agent. The real agents must then stop writing their Nodes, still be
// counted in a policy's condition, and return to annotations when those Nodes are gone.
func TestConditionsAboveFiftyNodes(t *testing.T) {
	if !soak(false, true) {
		t.Skip("adds 50 Nodes to the cluster; set KITH_SOAK=1")
	}
	const added = 50
	ctx, agents := t.Context(), len(shared.Members)
	await := func(want string, args ...string) {
		t.Helper()
		for began := time.Now(); ; time.Sleep(500 * time.Millisecond) {
			got := kubectl(ctx, t, args...)
			if got == want {
				return
			}
			if time.Since(began) > 2*time.Minute {
				t.Fatalf("kubectl %s: %q, want %q", args, got, want)
			}
		}
	}
	condition := []string{"get", "clusternetworkpolicy", "keep-out", "-o",
		`jsonpath={range .status.conditions[?(@.type=="Enforced")]}{.observedGeneration} {.status} {.message}{end}`}
	annotations := []string{"get", "nodes", "-l", "!simulated", "-o", `jsonpath={.items[*].metadata.annotations.kith\.network/cluster-policies}`}
	mend(t, func(ctx context.Context) error {
		if _, err := shared.Kubectl(ctx, "delete", "nodes", "-l", "simulated", "--wait=false"); err != nil {
			return err
		}
		_, err := shared.Kubectl(ctx, "delete", "clusternetworkpolicy", "keep-out")
		return err
	})
	tiersApply(ctx, t, keepOut)
	var nodes strings.Builder
	for i := range added {
		fmt.Fprintf(&nodes, "---\napiVersion: v1\nkind: Node\nmetadata: {name: simulated-%d, labels: {simulated: \"true\"}}\n", i)
	}
	tiersApply(ctx, t, nodes.String())
	kubectl(ctx, t, "annotate", "nodes", "-l", "simulated", "kith.network/cluster-policies=outdated",
		"--as=somebody", "--as-group=system:masters", "--as-group=kith:break-glass")
	var markers []string
	for _, n := range shared.Members {
		markers = append(markers, "direct:"+n.Name)
	}
	await(strings.Join(markers, " "), annotations...)

	kubectl(ctx, t, "patch", "clusternetworkpolicy", "keep-out", "--type=merge", "-p", `{"spec": {"priority": 101}}`)
	await(fmt.Sprintf("2 False enforced on %d of %d nodes", agents, agents+added), condition...)
	if got := kubectl(ctx, t, annotations...); got != strings.Join(markers, " ") {
		t.Errorf("after an edit, the annotations are %q", got)
	}

	kubectl(ctx, t, "delete", "nodes", "-l", "simulated", "--wait=false")
	kubectl(ctx, t, "patch", "clusternetworkpolicy", "keep-out", "--type=merge", "-p", `{"spec": {"priority": 102}}`)
	await(fmt.Sprintf("3 True enforced on %d of %[1]d nodes", agents), condition...)
	if got := kubectl(ctx, t, annotations...); strings.Contains(got, "direct:") {
		t.Errorf("in a small cluster again, the annotations are %q", got)
	}
}
