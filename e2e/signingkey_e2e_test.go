//go:build e2e

package e2e

import (
	"context"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/basics"
)

// TestNewSigningKeyRequiresAcceptance restarts an agent with a new signing key under the same Node object. The other
// nodes must keep their peers unchanged, and report the node with the command that accepts its key. That command must
// restore the mesh.
func TestNodeThatLostItsSigningKey(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testLimit)
	defer cancel()
	_, _, victim := agentOfOneNode(ctx, t)
	before := map[string]nodeReport{}
	for _, r := range allSay(t) {
		before[r.Node] = r
	}
	writtenByAnother(ctx, t, victim, before[victim].Claim.SigningKey)
	if _, err := shared.ExecRun(victim, "rm", "/var/lib/kith/signing.key", "/var/lib/kith/claim"); err != nil {
		t.Fatal(err)
	}
	kubectl(ctx, t, "-n", "kith-system", "delete", "pod", "-l", "app.kubernetes.io/name=kith", "--field-selector=spec.nodeName="+victim)
	command := "kith mesh accept " + victim
	lookUntil(ctx, t, "all others name the node and the command", func(all []nodeReport) bool {
		return othersAwaitAcceptance(all, victim)
	})
	for _, r := range allSay(t) {
		if r.Node != victim && keyOf(r, victim) != keyOf(before[r.Node], victim) {
			t.Errorf("%s: the peer of %s has moved to %s", r.Node, victim, keyOf(r, victim))
		}
	}
	// The agent runs before its kubelet has reported that, and the CLI cannot exec into a pod that is Pending.
	kubectl(ctx, t, "-n", "kith-system", "wait", "pod", "-l", "app.kubernetes.io/name=kith", "--field-selector=spec.nodeName="+victim,
		"--for=jsonpath={.status.phase}=Running", "--timeout=600s")
	out, err := exec.CommandContext(ctx, kithProgram(ctx, t), "mesh", "accept", victim, basics.RequestTimeout, "--kubeconfig", shared.Kubeconfig()).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	lookUntil(ctx, t, "all nodes are whole", func(all []nodeReport) bool {
		return naming(all, command) == 0 && !slices.ContainsFunc(all, func(r nodeReport) bool { return !r.whole() || !r.Ready })
	})
	awaitAgentPods(ctx, t)
	for _, r := range allSay(t) {
		if r.Node == victim && (r.Claim.SigningKey == before[victim].Claim.SigningKey || !strings.Contains(string(out), r.Claim.SigningKey)) {
			t.Errorf("accepted %s, and the node has %s; before it had %s", out, r.Claim.SigningKey, before[victim].Claim.SigningKey)
		}
	}
}

// checkForgedKeyIsOverwritten checks that the agent overwrites a signing key that another writer puts on its Node, and
// that no node drops the peer meanwhile.
func writtenByAnother(ctx context.Context, t *testing.T, node, own string) {
	t.Helper()
	const other = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="
	kubectl(ctx, t, append(merge(node, `{"annotations":{"kith.network/signing-public-key":"`+other+`"}}`),
		"--as=somebody", "--as-group=system:masters", "--as-group=kith:break-glass")...)
	lookUntil(ctx, t, "the node's agent writes its key again, and nobody has lost the node", func(all []nodeReport) bool {
		for _, r := range all {
			if r.Node != node && keyOf(r, node) == "" {
				t.Errorf("%s has no peer %s", r.Node, node)
			}
		}
		return kubectl(ctx, t, "get", "node", node, "-o", `jsonpath={.metadata.annotations.kith\.network/signing-public-key}`) == own &&
			naming(all, "kith mesh accept") == 0
	})
}

// othersAwaitAcceptance reports whether all other nodes ask for the node's key to be accepted. It ignores the node's
// own status, because a node whose previous key was accepted has pinned that key too.
func othersAwaitAcceptance(all []nodeReport, node string) bool {
	others := slices.DeleteFunc(slices.Clone(all), func(r nodeReport) bool { return r.Node == node })
	return naming(others, "kith mesh accept "+node) == len(others)
}

// countNodesWithProblem counts the nodes that have a problem containing text.
func naming(all []nodeReport, text string) (n int) {
	for _, r := range all {
		if slices.ContainsFunc(r.Problems, func(p string) bool { return strings.Contains(p, text) }) {
			n++
		}
	}
	return n
}

func keyOf(r nodeReport, node string) string {
	for _, p := range r.Peers {
		if p.Node == node {
			return p.PublicKey
		}
	}
	return ""
}

// awaitAgentStatuses polls until all agents respond and their statuses satisfy the predicate. An agent that is starting
// does not respond.
func lookUntil(ctx context.Context, t *testing.T, what string, holds func([]nodeReport) bool) {
	t.Helper()
	for {
		var all []nodeReport
		for _, n := range shared.Members {
			if r, err := report(n.Name); err == nil {
				all = append(all, r)
			}
		}
		if len(all) == len(shared.Members) && holds(all) {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("never: %s: %+v", what, all)
		case <-time.After(lookAtMembers):
		}
	}
}

// kithProgram returns the path of the CLI that was built for the image.
func kithProgram(_ context.Context, t *testing.T) string {
	t.Helper()
	archive, err := shared.image()
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Join(filepath.Dir(archive), "image", "kith")
}
