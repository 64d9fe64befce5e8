//go:build e2e

package e2e

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// rejectedOrDropped returns how many gossip records from the given node an agent rejected, plus how many records from
// any node it dropped because a socket or queue was full.
func rejectedOrDropped(s fixture.AgentStatus, node string) (n uint64) {
	for _, r := range append(s.Refused, s.Gossip.Dropped...) {
		if r.Node == node || r.Cause == "socket-full" || r.Cause == "queue-full" {
			n += r.Count
		}
	}
	return n
}

// peersJSON returns a canonical form of the peers' configuration and preshared key state, for comparison.
func peersJSON(s fixture.AgentStatus) string {
	var peers []fixture.Peer
	for _, p := range s.Peers {
		peers = append(peers, fixture.Peer{PeerConfig: p.PeerConfig, PresharedKey: p.PresharedKey})
	}
	slices.SortFunc(peers, func(a, b fixture.Peer) int {
		return strings.Compare(a.Node+a.PublicKey, b.Node+b.PublicKey)
	})
	text, _ := json.Marshal(peers)
	return string(text)
}

func countRejectedForCause(s fixture.AgentStatus, node, cause string) (n uint64) {
	for _, r := range s.Refused {
		if r.Node == node && r.Cause == cause {
			n += r.Count
		}
	}
	return n
}

// execAgentStatus returns the output of `kith status --local` in an agent's pod.
func execAgentStatus(ctx context.Context, t *testing.T, pod string) fixture.AgentStatus {
	t.Helper()
	var s fixture.AgentStatus
	out := kubectl(ctx, t, "-n", "kith-system", "exec", pod, "-c", "agent", "--", "/kith", "status", "--local", "-o", "json")
	var wrapped fixture.ClusterStatus
	if err := json.Unmarshal([]byte(out), &wrapped); err == nil && len(wrapped.Nodes) > 0 {
		return wrapped.Nodes[0].Report
	}
	if err := json.Unmarshal([]byte(out), &s); err != nil {
		t.Fatalf("status: %v: %s", err, out)
	}
	return s
}

// awaitStableAgentStatus waits until the agent has agreed on a preshared key with every peer, and returns its status.
// Before that, the peer configuration is not stable: two nodes switch to their other WireGuard device when they first
// agree on a key.
func awaitStableAgentStatus(ctx context.Context, t *testing.T, pod string) fixture.AgentStatus {
	t.Helper()
	for ; ; time.Sleep(time.Second) { // the loop cannot hang: execAgentStatus fails the test when ctx is done
		s := execAgentStatus(ctx, t, pod)
		if len(s.Keys.WaitsFor) == 0 && !slices.ContainsFunc(s.Peers, func(p fixture.Peer) bool { return p.PresharedKey != "agreed" }) {
			return s
		}
	}
}

const floodRecordCount = 100_000

// TestMaliciousMemberCannotAffectOtherNodes gives an attacker one node's valid credentials: its keys, its token and the
// gossip key. The attacker sends gossip with another node's name, claim (signed key advertisement), key and address,
// with an outdated claim version (epoch), and with a corrupt signature. It also floods the nodes with records, and
// tries to write another Node object. No node's WireGuard peers may change, and the receivers must count each forgery.
//
//kith:ci
func TestMaliciousMemberCannotAffectOtherNodes(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	maliciousNode, pod, victim := pickAgent(ctx, t)
	listeners := map[string]string{}
	fields := strings.Fields(kubectl(ctx, t, "-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith", "-o",
		`jsonpath={range .items[*]}{.spec.nodeName} {.metadata.name} {end}`))
	for i := 0; i+1 < len(fields); i += 2 {
		if fields[i] != maliciousNode {
			listeners[fields[i]] = fields[i+1]
		}
	}
	before := map[string]fixture.AgentStatus{}
	for node, pod := range listeners {
		before[node] = awaitStableAgentStatus(ctx, t, pod)
	}
	config := agentKubeconfig(ctx, t, "--bound-object-kind", "Pod", "--bound-object-name", pod)
	for _, key := range []string{"signing-public-key", "claim"} {
		args := append([]string{"--kubeconfig", config}, patchNodeMetadataArgs(victim, `{"annotations":{"kith.network/`+key+`":"x"}}`)...)
		if out, err := sharedCluster.Kubectl(ctx, args...); err == nil {
			t.Errorf("the attacker's token wrote %s on another Node: %s", key, out)
		}
	}
	runAttacker(ctx, t, maliciousNode, victim, listeners)
	for node, pod := range listeners {
		l := forgeryReceiver{node: node, maliciousNode: maliciousNode, victim: victim, statusBeforeAttack: before[node], floodRecordsSent: uint64(floodRecordCount / len(listeners))}
		after := l.awaitForgeriesCounted(ctx, t, pod)
		if peersJSON(l.statusBeforeAttack) != peersJSON(after) {
			t.Errorf("%s: the peers changed (before, after):\n%s\n%s", node, peersJSON(l.statusBeforeAttack), peersJSON(after))
		}
		t.Logf("%s rejected: %v, dropped: %v", node, after.Refused, after.Gossip.Dropped)
		for _, missing := range l.uncountedForgeries(after) {
			t.Errorf("%s: %s", node, missing)
		}
	}
}

// forgeryReceiver is a node that receives the forged records.
type forgeryReceiver struct {
	node, maliciousNode, victim string
	statusBeforeAttack          fixture.AgentStatus
	floodRecordsSent            uint64 // number of flood records sent to this node
}

// awaitForgeriesCounted waits up to a minute for the node to count all forgeries, and returns the node's last status.
// The counts lag, because the agent must first drain its socket, and the kernel reports dropped packets only with a
// later packet.
func (r forgeryReceiver) awaitForgeriesCounted(ctx context.Context, t *testing.T, pod string) fixture.AgentStatus {
	t.Helper()
	for start := time.Now(); ; time.Sleep(time.Second) {
		if after := execAgentStatus(ctx, t, pod); len(r.uncountedForgeries(after)) == 0 || time.Since(start) > time.Minute {
			return after
		}
	}
}

// uncountedForgeries describes the forgeries that are still missing from the rejection counters in the status after.
func (r forgeryReceiver) uncountedForgeries(after fixture.AgentStatus) (all []string) {
	if counted := rejectedOrDropped(after, r.maliciousNode) - rejectedOrDropped(r.statusBeforeAttack, r.maliciousNode); counted < r.floodRecordsSent {
		all = append(all, fmt.Sprintf("of %d records that were sent in the flood, %d are counted", r.floodRecordsSent, counted))
	}
	isCounted := func(name, cause string) bool {
		return countRejectedForCause(after, name, cause) > countRejectedForCause(r.statusBeforeAttack, name, cause)
	}
	for _, want := range []struct{ name, cause string }{
		{r.maliciousNode, "bad-signature"}, {r.maliciousNode, "not-its-wireguard-key"}, {r.maliciousNode, "old-epoch"}, {r.maliciousNode, "version"}, {r.maliciousNode, "too-many"},
		{r.victim, "bad-signature"}, {r.victim, "wrong-address"}, {"", "unknown-node"},
	} {
		// A node ignores records about itself.
		if r.node != want.name && !isCounted(want.name, want.cause) {
			all = append(all, fmt.Sprintf("%s of %q is not counted", want.cause, want.name))
		}
	}
	return all
}

// currentClaim returns the claim that a node gossips, in base64. It reads the node's state file, because a reissued
// claim reaches the Node's annotation only after a delay, and agents reject an older claim before they check its address.
func currentClaim(t *testing.T, node string) string {
	t.Helper()
	body, err := sharedCluster.ExecOutput(node, "tail", "-n", "+2", "/var/lib/kith/claim") // the first line is a header
	if err != nil {
		t.Fatal(err)
	}
	var record struct{ Sealed string }
	if err := json.Unmarshal([]byte(body), &record); err != nil {
		t.Fatalf("the claim file of %s: %v", node, err)
	}
	return record.Sealed
}

// runAttacker runs the attacker, a test binary of overlay/gossip, with the malicious node's credentials.
func runAttacker(ctx context.Context, t *testing.T, maliciousNode, victim string, listeners map[string]string) {
	t.Helper()
	type nodeInfo struct{ Name, UID, Address, Claim string }
	infoOf := func(node string) nodeInfo {
		get := func(path string) string { return kubectl(ctx, t, "get", "node", node, "-o", "jsonpath="+path) }
		return nodeInfo{
			Name: node, UID: get("{.metadata.uid}"), Claim: currentClaim(t, node),
			Address: get(`{.status.addresses[?(@.type=="InternalIP")].address}`),
		}
	}
	read := func(file string) []string {
		text, err := sharedCluster.ExecOutput(maliciousNode, "cat", "/var/lib/kith/"+file)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Fields(text)
	}
	var targets []string
	for node := range listeners {
		targets = append(targets, infoOf(node).Address+":7950")
	}
	secret := kubectl(ctx, t, "-n", "kith-system", "get", "secret", "kith-gossip", "-o", "jsonpath={.data.key}")
	gossipKey, err := base64.StdEncoding.DecodeString(secret)
	if err != nil {
		t.Fatal(err)
	}
	job, err := json.Marshal(map[string]any{
		"Targets": targets, "GossipKey": strings.Fields(string(gossipKey))[0], "Signing": read("signing.key")[0],
		"Lanes": read("wireguard.keys")[1:3], "Own": infoOf(maliciousNode), "Victim": infoOf(victim), "Flood": floodRecordCount / len(targets),
	})
	if err != nil {
		t.Fatal(err)
	}
	program := filepath.Join(t.TempDir(), "liar")
	build := exec.CommandContext(ctx, "go", "test", "-c", "-vet=off", "-tags", "e2e", "-o", program, "./overlay/gossip")
	build.Dir = sharedCluster.RepoRoot
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the attacker: %v: %s", err, out)
	}
	// Run in the node's network namespace, because receivers attribute records by source IP.
	run := exec.CommandContext(ctx, "nsenter", "--net=/run/netns/"+maliciousNode, program, "-test.run", "^TestMaliciousMemberSendsForgedRecordsToCluster$", "-test.v")
	run.Env = append(os.Environ(), "KITH_LIAR="+string(job))
	if out, err := run.CombinedOutput(); err != nil {
		t.Fatalf("run the attacker: %v: %s", err, out)
	}
}
