//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestDirectDigestsSettingStopsNodeAnnotationWrites turns the setting policy.directDigests on and off. In a small
// cluster, each agent reports the policies that it enforces in an annotation on its Node. With the setting, agents must
// stop updating that annotation, and still be counted in a policy's Enforced condition.
func TestDirectDigestsSettingStopsNodeAnnotationWrites(t *testing.T) {
	fixture.SkipUnlessFull(t, "restarts all agents twice")
	ctx := t.Context()
	await := func(want string, args ...string) {
		t.Helper()
		for start := time.Now(); ; time.Sleep(500 * time.Millisecond) {
			got := kubectl(ctx, t, args...)
			if got == want {
				return
			}
			if time.Since(start) > 2*time.Minute {
				t.Fatalf("kubectl %s: %q, want %q", args, got, want)
			}
		}
	}
	annotations := []string{"get", "nodes", "-o", `jsonpath={.items[*].metadata.annotations.kith\.network/cluster-policies}`}
	// edit changes the policy, waits until the new generation is enforced, and returns the Nodes' annotations.
	edit := func(generation int) string {
		t.Helper()
		kubectl(ctx, t, "patch", "clusternetworkpolicy", "keep-out", "--type=merge", "-p", fmt.Sprintf(`{"spec": {"priority": %d}}`, 100+generation))
		await(fmt.Sprintf("%d True enforced on %d of %[2]d nodes", generation, len(sharedCluster.Members)), "get", "clusternetworkpolicy", "keep-out", "-o",
			`jsonpath={range .status.conditions[?(@.type=="Enforced")]}{.observedGeneration} {.status} {.message}{end}`)
		return kubectl(ctx, t, annotations...)
	}
	undoOnCleanup(t, func(ctx context.Context) error {
		_, err := sharedCluster.Kubectl(ctx, "delete", "clusternetworkpolicy", "keep-out")
		return err
	})
	applyYAML(ctx, t, keepOutPolicy)

	config := kubectl(ctx, t, "-n", "kith-system", "get", "configmap", "kith", "-o", `jsonpath={.data.kith\.yaml}`)
	restore := sync.OnceFunc(func() { reconfigureAgents(context.Background(), t, config) })
	t.Cleanup(restore)
	reconfigureAgents(ctx, t, config+"\npolicy: {directDigests: true}\n")
	var markers []string
	for _, n := range sharedCluster.Members {
		markers = append(markers, "direct:"+n.Name)
	}
	await(strings.Join(markers, " "), annotations...)
	if got := edit(2); got != strings.Join(markers, " ") {
		t.Errorf("after an edit, the annotations are %q", got)
	}

	restore()
	if before, after := edit(3), edit(4); before == after || strings.Contains(after, "direct:") {
		t.Errorf("by default, an edit changes the annotations from %q to %q", before, after)
	}
}
