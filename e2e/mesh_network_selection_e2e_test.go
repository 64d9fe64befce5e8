//go:build e2e

package e2e

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestMeshUsesConfiguredInterface checks that the configuration can move the tunnels and gossip to a second network
// that the API server does not know, and back. A node whose first network is disconnected must stay in the mesh.
func TestMeshUsesConfiguredInterface(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	config := kubectl(ctx, t, "-n", "kith-system", "get", "configmap", "kith", "-o", `jsonpath={.data.kith\.yaml}`)
	var first []netip.Addr
	for _, m := range sharedCluster.Members {
		first = append(first, m.Addresses[0])
	}
	second, err := sharedCluster.AddSecondNetwork()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
		defer cancel()
		reconfigureAgents(ctx, t, config)
		awaitAgentStatuses(ctx, t, "the mesh is on the first network again", meshUsesEndpoints(first))
		if err := sharedCluster.RemoveSecondNetwork(); err != nil {
			t.Error(err)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	reconfigureAgents(ctx, t, config+"\nunderlay: {interface: "+cluster.SecondInterface+"}\n")
	awaitAgentStatuses(ctx, t, "the mesh is on the second network", meshUsesEndpoints(second))
	last := sharedCluster.Members[len(sharedCluster.Members)-1]
	inMesh := strings.TrimSpace(kubectl(ctx, t, "get", "node", last.Name, "-o", "jsonpath={.spec.podCIDR}"))
	if err := sharedCluster.Disconnect(last.Name); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := sharedCluster.Reconnect(last.Name); err != nil {
			t.Error(err)
		}
	}()
	address := netip.MustParsePrefix(inMesh).Addr().Next().String()
	if out, err := sharedCluster.ExecOutput(sharedCluster.Members[0].Name, "ping", "-c", "5", "-i", "0.2", "-w", "20", address); err != nil {
		t.Errorf("the tunnel does not use the second network: %s %v", out, err)
	}
	// Keep watching for a few gossip probe intervals, in case a member still gossips over the first network.
	for end := time.Now().Add(5 * time.Second); time.Now().Before(end); time.Sleep(memberPollInterval) {
		requireAllMembersAlive(t)
	}
}

// meshUsesEndpoints returns a predicate that is true when every node is ready, considers all members alive, and has all
// its peer endpoints at the given IPs.
func meshUsesEndpoints(addresses []netip.Addr) func([]fixture.AgentStatus) bool {
	return func(all []fixture.AgentStatus) bool {
		for _, r := range all {
			matching := 0
			for _, p := range r.Peers {
				if endpoint, err := netip.ParseAddrPort(p.Endpoint); err == nil && slices.Contains(addresses, endpoint.Addr()) {
					matching++
				}
			}
			if !r.Ready || !allMembersAlive(r) || matching != len(all)-1 {
				return false
			}
		}
		return true
	}
}
