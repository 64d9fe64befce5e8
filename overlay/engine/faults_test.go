package engine

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// canReach reports whether n's packets would arrive at o. That requires both nodes to have the same preshared key, and
// a completed handshake, on the WireGuard device that n's route uses.
func (n *laneTestNode) canReach(o *laneTestNode) bool {
	for _, r := range n.deviceState.Routes {
		if r.CIDR == o.node.PodCIDRs[0] {
			mine, ok := n.findPeer(o, r.Lane)
			theirs, known := o.findPeer(n, r.Lane)
			return ok && known && mine.PresharedKey == theirs.PresharedKey && !n.lastHandshakes[mine.Key].IsZero()
		}
	}
	return false
}

// awaitFullMesh runs rounds until every node can reach every other, and fails the test after limit.
func awaitFullMesh(t *testing.T, all []*laneTestNode, now *time.Time, limit time.Duration) {
	t.Helper()
	for end := now.Add(limit); now.Before(end); {
		*now = now.Add(activeStepInterval)
		stepAllNodes(t, all, *now)
		done := true
		for _, n := range all {
			for _, o := range all {
				done = done && (n == o || n.canReach(o))
			}
		}
		if done {
			return
		}
	}
	for _, n := range all {
		t.Logf("%s: %+v", n.node.Name, n.Status())
	}
	t.Fatalf("the mesh is not fully connected after %s", limit)
}

// TestMeshSurvivesFullDisk checks that an agent that cannot save preshared keys still restores a lost device and adds a
// new node, and resumes negotiating keys once the disk has space.
func TestMeshSurvivesFullDisk(t *testing.T) {
	all := newLaneTestNodes(t, true, true, true)
	now := time.Now()
	awaitRotationComplete(t, all[:2], &now, claim.FirstGeneration, PresharedAgreed)
	keyFile := filepath.Join(string(all[0].stateDir), "preshared")
	if err := errors.Join(os.Remove(keyFile), os.MkdirAll(filepath.Join(keyFile, "full"), 0o700)); err != nil {
		t.Fatal(err)
	}
	all[0].diskFull = true
	for range 20 {
		now = now.Add(activeStepInterval)
		stepAllNodes(t, all, now)
	}
	if !all[0].preshared.saveFailed || len(all[0].preshared.savedSecrets) != claim.Lanes {
		t.Fatal("the disk is not full")
	}
	all[0].deviceState, all[0].lastHandshakes = overlay.Mesh{}, map[claim.Key]time.Time{}
	stepAllNodes(t, all, now)
	if !all[0].canReach(all[1]) || !all[1].canReach(all[0]) {
		t.Error("the peer was not restored in one round")
	}
	awaitFullMesh(t, all, &now, time.Minute)
	for lane, l := range all[0].deviceState.Lanes {
		for _, p := range l.Peers {
			if p.Name == "n2" && p.PresharedKey.IsZero() || p.Name == "n3" && !p.PresharedKey.IsZero() {
				t.Errorf("lane %d to %s does not have the preshared key that is on disk", lane, p.Name)
			}
		}
	}
	if err := os.RemoveAll(keyFile); err != nil {
		t.Fatal(err)
	}
	all[0].diskFull = false
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
}

// TestKeyManagementErrorDoesNotBlockReconcile checks that the plan is applied even if Lanes.Step returns an error, that
// the mesh stays up, and that the error is logged once.
func TestKeyManagementErrorDoesNotBlockReconcile(t *testing.T) {
	f := newFakeInputs()
	f.nodes, f.lanesErr = testNodes, errors.New("no space left")
	m := newTestEngine(f)
	var log bytes.Buffer
	m.Log = slog.New(slog.NewTextHandler(&log, nil))
	for range 3 {
		if err := m.reconcile(t.Context()); !errors.Is(err, f.lanesErr) || !m.State().Up || !strings.Contains(m.State().Error, "no space left") {
			t.Errorf("got error %v, up %t", err, m.State().Up)
		}
	}
	if len(f.plans) != 3 || !strings.Contains(f.plans[0], "peer") {
		t.Errorf("got unexpected plans %q", f.plans)
	}
	if logged := strings.Count(log.String(), "failed to reconcile the mesh"); logged != 1 {
		t.Errorf("the error was logged %d times, want once:\n%s", logged, log.String())
	}
	f.lanesErr = nil
	if err := m.reconcile(t.Context()); err != nil || !m.State().Up || m.State().Error != "" {
		t.Errorf("got error %v, up %t", err, m.State().Up)
	}
}

// TestPeerRecreationIsRetried checks that the next plan recreates an unresponsive peer if the first attempt failed,
// although the prober reports that peer only once.
func TestPeerRecreationIsRetried(t *testing.T) {
	f := newFakeInputs()
	f.nodes = testNodes
	f.stalledPeers = []string{"n2"}
	f.applyErr = errors.New("no memory")
	e := newTestEngine(f)
	if err := e.reconcile(t.Context()); !errors.Is(err, f.applyErr) {
		t.Fatalf("got error %v, want the device's", err)
	}
	f.stalledPeers, f.applyErr = nil, nil
	for range 2 {
		if err := e.reconcile(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if len(f.plans) != 3 || !strings.Contains(f.plans[1], "peer remove") || strings.Contains(f.plans[2], "peer remove") {
		t.Errorf("got unexpected plans %q", f.plans)
	}
}

// TestRecreatedNodeReconnects checks that traffic resumes in both directions within seconds after a Node is deleted and
// registered again. That node's agent keeps running, so it still has preshared keys and sessions that the other node
// has discarded.
func TestRecreatedNodeReconnects(t *testing.T) {
	for recreated := range 2 {
		all := newLaneTestNodes(t, true, true)
		now := time.Now()
		awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
		rest := []*laneTestNode{all[1-recreated]}
		stepAllNodes(t, rest, now)
		if len(rest[0].deviceState.Lanes[0].Peers) > 0 {
			t.Fatal("the peer was not removed with its Node")
		}
		all[recreated].node.UID, all[recreated].claim.UID = "anew", "anew"
		awaitFullMesh(t, all, &now, 15*time.Second)
		end := now.Add(30 * time.Second)
		awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
		if now.After(end) {
			t.Errorf("%s: renegotiation exceeded its time limit by %s", all[recreated].node.Name, now.Sub(end))
		}
	}
}

// TestNodeWithCorruptPresharedKeysReconnects checks that traffic resumes within seconds after an agent restarts with an
// unreadable preshared key file.
func TestNodeWithCorruptPresharedKeysReconnects(t *testing.T) {
	for loser := range 2 {
		all := newLaneTestNodes(t, true, true)
		now := time.Now()
		awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
		if err := all[loser].stateDir.File("preshared").Write([]byte("torn"), time.Time{}); err != nil {
			t.Fatal(err)
		}
		all[loser].restart()
		stepAllNodes(t, all, now)
		awaitFullMesh(t, all, &now, 15*time.Second)
		awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
	}
}
