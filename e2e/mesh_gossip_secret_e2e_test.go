//go:build e2e

package e2e

import (
	"context"
	"testing"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

//kith:ci
func TestAgentsRestoreDeletedGossipSecret(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	key := func() string {
		return kubectl(ctx, t, "-n", "kith-system", "get", "secret", "kith-gossip", "--ignore-not-found", "-o", "jsonpath={.data.key}")
	}
	before := allAgentStatuses(t)[0].Gossip.Keys[0]
	kubectl(ctx, t, "-n", "kith-system", "delete", "secret", "kith-gossip", "--wait=false")
	awaitAgentStatuses(ctx, t, "the Secret is back", func(all []fixture.AgentStatus) bool {
		return key() != "" && countNodesWithProblem(all, "kith-gossip") == 0 && allAliveAndReady(all)
	})
	if got := allAgentStatuses(t)[0].Gossip.Keys[0]; got != before {
		t.Errorf("got gossip key %s, want %s", got, before)
	}
}
