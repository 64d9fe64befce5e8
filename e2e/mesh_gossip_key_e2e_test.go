//go:build e2e

package e2e

import (
	"context"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/basics"
)

// TestGossipKeyRotationLosesNoMember checks that `kith gossip rotate` gives every node a new key, and that no node
// considers another suspect or dead meanwhile.
//
//kith:ci
func TestGossipKeyRotationLosesNoMember(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	program := sharedCluster.CLI.Path
	old := commonGossipKey(t)
	// Let membership recover from earlier tests.
	for start := time.Now(); firstNonAliveMember(t) != "" && time.Since(start) < waitTimeout; {
		time.Sleep(memberPollInterval)
	}
	// Keep earlier log lines out of the check below: kubectl logs --since-time has a resolution of one second.
	time.Sleep(time.Second)
	start := time.Now()
	done := make(chan error, 1)
	go func() {
		out, err := exec.CommandContext(ctx, program, "gossip", "rotate", basics.RequestTimeout, "--kubeconfig", sharedCluster.Kubeconfig()).CombinedOutput()
		t.Logf("after %s: %s", time.Since(start).Round(time.Millisecond), out)
		done <- err
	}()
	for rotating := true; rotating; {
		select {
		case err := <-done:
			if err != nil {
				t.Fatal(err)
			}
			rotating = false
		case <-time.After(memberPollInterval):
			requireAllMembersAlive(t)
		}
	}
	// Keep watching for a few gossip probe intervals, in case the last step of the rotation cut off a member.
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end); time.Sleep(memberPollInterval) {
		requireAllMembersAlive(t)
	}
	if key := commonGossipKey(t); key == old {
		t.Errorf("the key is still %s", key)
	}
	logs := kubectl(ctx, t, "-n", "kith-system", "logs", "-l", "app.kubernetes.io/name=kith", "-c", "agent", "--tail=-1", "--prefix",
		"--since-time="+start.UTC().Format(time.RFC3339))
	for _, line := range strings.Split(logs, "\n") {
		if strings.Contains(line, "has failed, no acks") || strings.Contains(line, "as failed") {
			t.Errorf("a member was lost: %s", line)
		}
	}
}

func requireAllMembersAlive(t *testing.T) {
	t.Helper()
	if member := firstNonAliveMember(t); member != "" {
		t.Fatal(member)
	}
}

// firstNonAliveMember describes a member that some agent does not consider alive, or returns "" if there is none.
func firstNonAliveMember(t *testing.T) string {
	t.Helper()
	for _, r := range allAgentStatuses(t) {
		for _, m := range r.Members {
			if m.State != "alive" {
				return m.Node + " is " + m.State
			}
		}
	}
	return ""
}

// commonGossipKey returns the gossip key, and fails unless all nodes have exactly that one key.
func commonGossipKey(t *testing.T) string {
	t.Helper()
	keys := map[string]bool{}
	for _, r := range allAgentStatuses(t) {
		keys[strings.Join(r.Gossip.Keys, " ")] = true
	}
	for key := range keys {
		if len(keys) == 1 && key != "" && !strings.Contains(key, " ") {
			return key
		}
	}
	t.Fatalf("got the gossip keys %v, want one key on all nodes", keys)
	return ""
}
