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
func TestGossipKeyChanges(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testLimit)
	defer cancel()
	program := kithProgram(ctx, t)
	old := gossipKey(t)
	// Let membership recover from earlier tests.
	for began := time.Now(); missed(t) != "" && time.Since(began) < patience; {
		time.Sleep(lookAtMembers)
	}
	time.Sleep(time.Second) // --since-time has a resolution of one second
	began := time.Now()
	done := make(chan error, 1)
	go func() {
		out, err := exec.CommandContext(ctx, program, "gossip", "rotate", basics.RequestTimeout, "--kubeconfig", shared.Kubeconfig()).CombinedOutput()
		t.Logf("after %s: %s", time.Since(began).Round(time.Millisecond), out)
		done <- err
	}()
	for rotating := true; rotating; {
		select {
		case err := <-done:
			if err != nil {
				t.Fatal(err)
			}
			rotating = false
		case <-time.After(lookAtMembers):
			everybodyLives(t)
		}
	}
	// If the last step had partitioned a member, a few probe intervals would reveal it.
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end); time.Sleep(lookAtMembers) {
		everybodyLives(t)
	}
	if key := gossipKey(t); key == old {
		t.Errorf("the key is still %s", key)
	}
	logs := kubectl(ctx, t, "-n", "kith-system", "logs", "-l", "app.kubernetes.io/name=kith", "-c", "agent", "--tail=-1", "--prefix",
		"--since-time="+began.UTC().Format(time.RFC3339))
	for _, line := range strings.Split(logs, "\n") {
		if strings.Contains(line, "has failed, no acks") || strings.Contains(line, "as failed") {
			t.Errorf("a member was lost: %s", line)
		}
	}
}

// memberPollInterval is the interval between polls of the agents' status. Polls use the agents' Unix sockets, because
// an exec per pod and poll would take the CPU time that the agents need to respond to gossip probes.
const lookAtMembers = 100 * time.Millisecond

// allAgentStatuses returns the status of every node's agent.
func allSay(t *testing.T) (all []nodeReport) {
	t.Helper()
	for _, n := range shared.Members {
		r, err := report(n.Name)
		if err != nil {
			t.Fatalf("ask %s's agent: %v", n.Name, err)
		}
		all = append(all, r)
	}
	return all
}

func everybodyLives(t *testing.T) {
	t.Helper()
	if who := missed(t); who != "" {
		t.Fatal(who)
	}
}

// firstNonAliveMember describes a member that some agent does not consider alive, or returns "" if there is none.
func missed(t *testing.T) string {
	t.Helper()
	for _, r := range allSay(t) {
		for _, m := range r.Members {
			if m.State != "alive" {
				return m.Node + " is " + m.State
			}
		}
	}
	return ""
}

// commonGossipKey returns the gossip key, and fails unless all nodes have exactly that one key.
func gossipKey(t *testing.T) string {
	t.Helper()
	keys := map[string]bool{}
	for _, r := range allSay(t) {
		keys[strings.Join(r.Gossip.Keys, " ")] = true
	}
	for key := range keys {
		if len(keys) == 1 && key != "" && !strings.Contains(key, " ") {
			return key
		}
	}
	t.Fatalf("nodes have the keys %v", keys)
	return ""
}
