//go:build e2e

package e2e

import (
	"context"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestNewSigningKeyRequiresAcceptance restarts an agent with a new signing key under the same Node object. The other
// nodes must keep their peers unchanged, and report the node with the command that accepts its key. The node must take no
// pods until that command has restored the mesh.
//
//kith:ci
func TestNewSigningKeyRequiresAcceptance(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	_, _, victim := pickAgent(ctx, t)
	before := map[string]fixture.AgentStatus{}
	for _, r := range allAgentStatuses(t) {
		before[r.Node] = r
	}
	checkForgedKeyIsOverwritten(ctx, t, victim, before[victim].Claim.SigningKey)
	if _, err := sharedCluster.ExecOutput(victim, "rm", "/var/lib/kith/signing.key", "/var/lib/kith/claim"); err != nil {
		t.Fatal(err)
	}
	kubectl(ctx, t, "-n", "kith-system", "delete", "pod", "-l", "app.kubernetes.io/name=kith", "--field-selector=spec.nodeName="+victim)
	command := "kith mesh accept " + victim
	awaitAgentStatuses(ctx, t, "all others name the node and the command", func(all []fixture.AgentStatus) bool {
		return othersAwaitAcceptance(all, victim)
	})
	for _, r := range allAgentStatuses(t) {
		if r.Node != victim && peerPublicKey(r, victim) != peerPublicKey(before[r.Node], victim) {
			t.Errorf("%s: the key of peer %s changed to %s before it was accepted", r.Node, victim, peerPublicKey(r, victim))
		}
	}
	unschedulable := func() bool {
		return strings.Contains(kubectl(ctx, t, "get", "node", victim, "-o", "jsonpath={.spec.taints[*].key}"), "network-unavailable")
	}
	awaitAgentStatuses(ctx, t, "only that node takes no pods, and it says why", func(all []fixture.AgentStatus) bool {
		return unschedulable() && !slices.ContainsFunc(all, func(r fixture.AgentStatus) bool {
			return r.Ready == (r.Node == victim) || !r.Ready && !strings.Contains(strings.Join(r.Reasons, " "), command)
		})
	})
	// Wait for the pod's phase: the agent starts before the kubelet reports the pod as Running, and the CLI cannot exec
	// into a Pending pod.
	kubectl(ctx, t, "-n", "kith-system", "wait", "pod", "-l", "app.kubernetes.io/name=kith", "--field-selector=spec.nodeName="+victim,
		"--for=jsonpath={.status.phase}=Running", "--timeout=600s")
	out, err := exec.CommandContext(ctx, sharedCluster.CLI.Path, "mesh", "accept", victim, basics.RequestTimeout, "--kubeconfig", sharedCluster.Kubeconfig()).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	awaitAgentStatuses(ctx, t, "all nodes are ready and see each other", func(all []fixture.AgentStatus) bool {
		return !unschedulable() && countNodesWithProblem(all, command) == 0 &&
			!slices.ContainsFunc(all, func(r fixture.AgentStatus) bool { return !allMembersAlive(r) || !r.Ready })
	})
	awaitAgentPods(ctx, t)
	for _, r := range allAgentStatuses(t) {
		if r.Node == victim && (r.Claim.SigningKey == before[victim].Claim.SigningKey || !strings.Contains(string(out), r.Claim.SigningKey)) {
			t.Errorf("accepted %s, and the node has %s; before it had %s", out, r.Claim.SigningKey, before[victim].Claim.SigningKey)
		}
	}
}

// checkForgedKeyIsOverwritten checks that the agent overwrites a signing key that another writer puts on its Node, and
// that no node drops the peer meanwhile.
func checkForgedKeyIsOverwritten(ctx context.Context, t *testing.T, node, own string) {
	t.Helper()
	const other = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="
	kubectl(ctx, t, append(patchNodeMetadataArgs(node, `{"annotations":{"kith.network/signing-public-key":"`+other+`"}}`),
		"--as=somebody", "--as-group=system:masters", "--as-group=kith:break-glass")...)
	awaitAgentStatuses(ctx, t, "the node's agent writes its key again, and no node has dropped the peer", func(all []fixture.AgentStatus) bool {
		for _, r := range all {
			if r.Node != node && peerPublicKey(r, node) == "" {
				t.Errorf("%s has no peer %s", r.Node, node)
			}
		}
		return kubectl(ctx, t, "get", "node", node, "-o", `jsonpath={.metadata.annotations.kith\.network/signing-public-key}`) == own &&
			countNodesWithProblem(all, "kith mesh accept") == 0
	})
}

// othersAwaitAcceptance reports whether all other nodes report that the given node's new signing key needs `kith mesh
// accept`. It ignores the given node's own status, which may have the same problem: a node whose previous key was
// accepted expects that key for itself too.
func othersAwaitAcceptance(all []fixture.AgentStatus, node string) bool {
	others := slices.DeleteFunc(slices.Clone(all), func(r fixture.AgentStatus) bool { return r.Node == node })
	return countNodesWithProblem(others, "kith mesh accept "+node) == len(others)
}

func peerPublicKey(r fixture.AgentStatus, node string) string {
	for _, p := range r.Peers {
		if p.Node == node {
			return p.PublicKey
		}
	}
	return ""
}
