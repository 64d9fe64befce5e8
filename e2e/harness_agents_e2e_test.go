//go:build e2e

package e2e

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// memberPollInterval is the interval between polls of the agents' status. Polls use the agents' Unix sockets: running
// kubectl exec this often would starve the agents of the CPU time they need to answer gossip probes.
const memberPollInterval = 100 * time.Millisecond

// allAgentStatuses returns the status of every node's agent.
func allAgentStatuses(t *testing.T) (all []fixture.AgentStatus) {
	t.Helper()
	for _, n := range sharedCluster.Members {
		r, err := sharedCluster.FetchAgentStatus(n.Name)
		if err != nil {
			t.Fatalf("query the agent of %s: %v", n.Name, err)
		}
		all = append(all, r)
	}
	return all
}

// awaitAgentStatuses polls until all agents respond and their statuses satisfy match. It tolerates errors, because an
// agent that is still starting does not respond.
func awaitAgentStatuses(ctx context.Context, t *testing.T, what string, match func([]fixture.AgentStatus) bool) {
	t.Helper()
	for {
		var all []fixture.AgentStatus
		for _, n := range sharedCluster.Members {
			if r, err := sharedCluster.FetchAgentStatus(n.Name); err == nil {
				all = append(all, r)
			}
		}
		if len(all) == len(sharedCluster.Members) && match(all) {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("timed out waiting until %s: %+v", what, all)
		case <-time.After(memberPollInterval):
		}
	}
}

// allMembersAlive reports whether an agent considers every node of the cluster alive.
func allMembersAlive(r fixture.AgentStatus) bool {
	alive := 0
	for _, m := range r.Members {
		if m.State == "alive" {
			alive++
		}
	}
	return alive == len(sharedCluster.Members)
}

func allAliveAndReady(all []fixture.AgentStatus) bool {
	return !slices.ContainsFunc(all, func(r fixture.AgentStatus) bool { return !allMembersAlive(r) || !r.Ready })
}

// countNodesWithProblem counts the nodes that have a problem containing text.
func countNodesWithProblem(all []fixture.AgentStatus, text string) (n int) {
	for _, r := range all {
		if slices.ContainsFunc(r.Problems, func(p string) bool { return strings.Contains(p, text) }) {
			n++
		}
	}
	return n
}

// setAgentConfig replaces the configuration, which pods read when they start.
func setAgentConfig(ctx context.Context, t *testing.T, config string) {
	t.Helper()
	patch, err := json.Marshal(map[string]any{"data": map[string]string{"kith.yaml": config}})
	if err != nil {
		t.Fatal(err)
	}
	kubectl(ctx, t, "-n", "kith-system", "patch", "configmap", "kith", "--type=merge", "-p", string(patch))
}

// reconfigureAgents replaces the agents' configuration, restarts them, and waits until they are ready.
func reconfigureAgents(ctx context.Context, t *testing.T, config string) {
	t.Helper()
	setAgentConfig(ctx, t, config)
	kubectl(ctx, t, "-n", "kith-system", "delete", "pods", "-l", "app.kubernetes.io/name=kith", "--timeout=600s")
	kubectl(ctx, t, "-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=600s")
}
