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
)

// trustStatus is the part of an agent's status that covers its peers and the gossip records it rejected.
type trusted struct {
	Node    string
	Peers   []trustedPeer
	Keys    struct{ WaitsFor []string }
	Refused []refusal
	Gossip  struct{ Dropped []refusal }

	Problems []string
}

type trustedPeer struct {
	Node, PublicKey, Endpoint, PresharedKey string
	AllowedIPs                              []string
}

type refusal struct {
	Node, Cause string
	Count       uint64
}

// rejectedOrDropped returns the number of a node's records that were rejected, plus all that were dropped by a full
// socket or queue.
func (s trusted) all(node string) (n uint64) {
	for _, r := range append(s.Refused, s.Gossip.Dropped...) {
		if r.Node == node || r.Cause == "socket-full" || r.Cause == "queue-full" {
			n += r.Count
		}
	}
	return n
}

func (s trusted) mesh() string {
	slices.SortFunc(s.Peers, func(a, b trustedPeer) int {
		return strings.Compare(a.Node+a.PublicKey, b.Node+b.PublicKey)
	})
	text, _ := json.Marshal(s.Peers)
	return string(text)
}

func (s trusted) count(node, cause string) (n uint64) {
	for _, r := range s.Refused {
		if r.Node == node && r.Cause == cause {
			n += r.Count
		}
	}
	return n
}

func statusOf(ctx context.Context, t *testing.T, pod string) trusted {
	t.Helper()
	var s trusted
	out := kubectl(ctx, t, "-n", "kith-system", "exec", pod, "-c", "agent", "--", "/kith", "status", "--local", "-o", "json")
	var wrapped struct{ Nodes []struct{ Report trusted } }
	if err := json.Unmarshal([]byte(out), &wrapped); err == nil && len(wrapped.Nodes) > 0 {
		return wrapped.Nodes[0].Report
	}
	if err := json.Unmarshal([]byte(out), &s); err != nil {
		t.Fatalf("status: %v: %s", err, out)
	}
	return s
}

// settledTrustStatus returns the status once all preshared keys are agreed, because a new pair of nodes changes lanes
// at that point.
func settledStatusOf(ctx context.Context, t *testing.T, pod string) trusted {
	t.Helper()
	for ; ; time.Sleep(time.Second) { // readTrustStatus fails the test when ctx is done
		s := statusOf(ctx, t, pod)
		if len(s.Keys.WaitsFor) == 0 && !slices.ContainsFunc(s.Peers, func(p trustedPeer) bool { return p.PresharedKey != "agreed" }) {
			return s
		}
	}
}

const flood = 100_000

// TestMaliciousMemberCannotAffectOtherNodes gives an attacker one node's valid credentials: its keys, its token and the
// gossip key. The attacker tries another node's name, claim, key and address, an old epoch, a corrupt signature, a
// flood of records, and writing another Node object. No node's mesh may change, and the receivers must count each
// forgery.
func TestNoMemberCanLie(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testLimit)
	defer cancel()
	liar, pod, victim := agentOfOneNode(ctx, t)
	listeners := map[string]string{}
	fields := strings.Fields(kubectl(ctx, t, "-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith", "-o",
		`jsonpath={range .items[*]}{.spec.nodeName} {.metadata.name} {end}`))
	for i := 0; i+1 < len(fields); i += 2 {
		if fields[i] != liar {
			listeners[fields[i]] = fields[i+1]
		}
	}
	before := map[string]trusted{}
	for node, pod := range listeners {
		before[node] = settledStatusOf(ctx, t, pod)
	}
	config := agentConfig(ctx, t, "--bound-object-kind", "Pod", "--bound-object-name", pod)
	for _, key := range []string{"signing-public-key", "claim"} {
		args := append([]string{"--kubeconfig", config}, merge(victim, `{"annotations":{"kith.network/`+key+`":"x"}}`)...)
		if out, err := shared.Kubectl(ctx, args...); err == nil {
			t.Errorf("%s of another's Node written with the liar's token: %s", key, out)
		}
	}
	lie(ctx, t, liar, victim, listeners)
	for node, pod := range listeners {
		l := hearer{node: node, liar: liar, victim: victim, before: before[node], sent: uint64(flood / len(listeners))}
		after := l.listened(ctx, t, pod)
		if l.before.mesh() != after.mesh() {
			t.Errorf("%s: the mesh moved:\n%s\n%s", node, l.before.mesh(), after.mesh())
		}
		t.Logf("%s refused: %v, unheard: %v", node, after.Refused, after.Gossip.Dropped)
		for _, missing := range l.missing(after) {
			t.Errorf("%s: %s", node, missing)
		}
	}
}

// forgeryReceiver is a node that receives the forged records.
type hearer struct {
	node, liar, victim string
	before             trusted
	sent               uint64 // number of flood records sent to this node
}

// awaitCounted waits up to a minute for the node to count all forgeries, and returns its last status. Counting lags,
// because the agent must drain its socket, and learns of kernel drops only with a later packet.
func (l hearer) listened(ctx context.Context, t *testing.T, pod string) trusted {
	t.Helper()
	for began := time.Now(); ; time.Sleep(time.Second) {
		if after := statusOf(ctx, t, pod); len(l.missing(after)) == 0 || time.Since(began) > time.Minute {
			return after
		}
	}
}

// uncounted describes the forgeries that the node's status does not count yet.
func (l hearer) missing(after trusted) (all []string) {
	if heard := after.all(l.liar) - l.before.all(l.liar); heard < l.sent {
		all = append(all, fmt.Sprintf("of %d records that were sent in the flood, %d are counted", l.sent, heard))
	}
	for _, want := range []struct{ name, cause string }{
		{l.liar, "bad-signature"}, {l.liar, "not-its-wireguard-key"}, {l.liar, "old-epoch"}, {l.liar, "version"}, {l.liar, "too-many"},
		{l.victim, "bad-signature"}, {l.victim, "wrong-address"}, {"", "unknown-node"},
	} {
		// A node ignores records about itself.
		if l.node != want.name && after.count(want.name, want.cause) <= l.before.count(want.name, want.cause) {
			all = append(all, fmt.Sprintf("%s of %q is not counted", want.cause, want.name))
		}
	}
	return all
}

// runAttacker runs the attacker, a test binary of overlay/gossip, with the malicious node's credentials.
func lie(ctx context.Context, t *testing.T, liar, victim string, listeners map[string]string) {
	t.Helper()
	type who struct{ Name, UID, Address, Claim string }
	person := func(node string) who {
		get := func(path string) string { return kubectl(ctx, t, "get", "node", node, "-o", "jsonpath="+path) }
		return who{
			Name: node, UID: get("{.metadata.uid}"), Claim: get(`{.metadata.annotations.kith\.network/claim}`),
			Address: get(`{.status.addresses[?(@.type=="InternalIP")].address}`),
		}
	}
	read := func(file string) []string {
		text, err := shared.ExecRun(liar, "cat", "/var/lib/kith/"+file)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Fields(text)
	}
	var targets []string
	for node := range listeners {
		targets = append(targets, person(node).Address+":7950")
	}
	secret := kubectl(ctx, t, "-n", "kith-system", "get", "secret", "kith-gossip", "-o", "jsonpath={.data.key}")
	gossipKey, err := base64.StdEncoding.DecodeString(secret)
	if err != nil {
		t.Fatal(err)
	}
	job, err := json.Marshal(map[string]any{
		"Targets": targets, "GossipKey": strings.Fields(string(gossipKey))[0], "Signing": read("signing.key")[0],
		"Lanes": read("wireguard.keys")[1:3], "Own": person(liar), "Victim": person(victim), "Flood": flood / len(targets),
	})
	if err != nil {
		t.Fatal(err)
	}
	program := filepath.Join(t.TempDir(), "liar")
	build := exec.CommandContext(ctx, "go", "test", "-c", "-vet=off", "-tags", "e2e", "-o", program, "./overlay/gossip")
	build.Dir = filepath.Dir(shared.builder.Module)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the liar: %v: %s", err, out)
	}
	// Run in the node's network namespace, because receivers attribute records by source IP.
	run := exec.CommandContext(ctx, "nsenter", "--net=/run/netns/"+liar, program, "-test.run", "^TestLiarInACluster$", "-test.v")
	run.Env = append(os.Environ(), "KITH_LIAR="+string(job))
	if out, err := run.CombinedOutput(); err != nil {
		t.Fatalf("the liar: %v: %s", err, out)
	}
}
