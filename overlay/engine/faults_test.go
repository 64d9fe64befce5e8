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

// canReach reports whether n's packets would arrive at o: on the lane that n's route uses, both have the same preshared
// key and have completed a handshake.
func (n *laneNode) reaches(o *laneNode) bool {
	for _, r := range n.have.Routes {
		if r.CIDR == o.node.PodCIDRs[0] {
			mine, ok := n.peer(o, r.Lane)
			theirs, known := o.peer(n, r.Lane)
			return ok && known && mine.Preshared == theirs.Preshared && !n.statuses[mine.Key].IsZero()
		}
	}
	return false
}

// awaitFullMesh runs rounds until every node can reach every other, and fails the test after limit.
func mustReach(t *testing.T, all []*laneNode, now *time.Time, limit time.Duration) {
	t.Helper()
	for end := now.Add(limit); now.Before(end); {
		*now = now.Add(soon)
		round(t, all, *now)
		done := true
		for _, n := range all {
			for _, o := range all {
				done = done && (n == o || n.reaches(o))
			}
		}
		if done {
			return
		}
	}
	for _, n := range all {
		t.Logf("%s: %+v", n.node.Name, n.Status())
	}
	t.Fatalf("not all reach all after %s", limit)
}

// TestMeshSurvivesFullDisk checks that an agent that cannot save preshared keys still restores a lost device and adds a
// new node, and resumes negotiating keys once the disk has space.
func TestFullDiskKeepsTheMesh(t *testing.T) {
	all := laneNetwork(t, true, true, true)
	now := time.Now()
	until(t, all[:2], &now, claim.FirstGeneration, PresharedAgreed)
	kept := filepath.Join(string(all[0].folder), "preshared")
	if err := errors.Join(os.Remove(kept), os.MkdirAll(filepath.Join(kept, "full"), 0o700)); err != nil {
		t.Fatal(err)
	}
	all[0].full = true
	for range 20 {
		now = now.Add(soon)
		round(t, all, now)
	}
	if !all[0].preshared.full || len(all[0].preshared.kept) != claim.Lanes {
		t.Fatal("the disk is not full")
	}
	all[0].have, all[0].statuses = overlay.Mesh{}, map[claim.Key]time.Time{}
	round(t, all, now)
	if !all[0].reaches(all[1]) || !all[1].reaches(all[0]) {
		t.Error("the peer is not back at once")
	}
	mustReach(t, all, &now, time.Minute)
	for lane, l := range all[0].have.Lanes {
		for _, p := range l.Peers {
			if p.Name == "n2" && p.Preshared.IsZero() || p.Name == "n3" && !p.Preshared.IsZero() {
				t.Errorf("lane %d to %s has not the secret that is on disk", lane, p.Name)
			}
		}
	}
	if err := os.RemoveAll(kept); err != nil {
		t.Fatal(err)
	}
	all[0].full = false
	until(t, all, &now, claim.FirstGeneration, PresharedAgreed)
}

// TestLanesErrorDoesNotBlockReconcile checks that the plan is applied even if Lanes.Step returns an error, that the
// mesh stays up, and that the error is logged once.
func TestMeshGoesOnWithAnErrorOfLanes(t *testing.T) {
	f := newFakeSides()
	f.nodes, f.unkept = testNodes, errors.New("no space left")
	m := testEngine(f)
	var log bytes.Buffer
	m.Log = slog.New(slog.NewTextHandler(&log, nil))
	for range 3 {
		if err := m.reconcile(t.Context()); !errors.Is(err, f.unkept) || !m.State().Up || !strings.Contains(m.State().Error, "no space left") {
			t.Errorf("error %v, up %t", err, m.State().Up)
		}
	}
	if len(f.plans) != 3 || !strings.Contains(f.plans[0], "peer") {
		t.Errorf("plans %q", f.plans)
	}
	if told := strings.Count(log.String(), "failed to reconcile the mesh"); told != 1 {
		t.Errorf("logged %d times:\n%s", told, log.String())
	}
	f.unkept = nil
	if err := m.reconcile(t.Context()); err != nil || !m.State().Up || m.State().Error != "" {
		t.Errorf("error %v, up %t", err, m.State().Up)
	}
}

// TestPeerRecreationIsRetried checks that the next plan recreates an unresponsive peer if the first attempt failed,
// although the prober reports that peer only once.
func TestRecreationIsTriedAgain(t *testing.T) {
	f := newFakeSides()
	f.nodes, f.stuck, f.refused = testNodes, []string{"n2"}, errors.New("no memory")
	e := testEngine(f)
	if err := e.reconcile(t.Context()); !errors.Is(err, f.refused) {
		t.Fatalf("error %v", err)
	}
	f.stuck, f.refused = nil, nil
	for range 2 {
		if err := e.reconcile(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if len(f.plans) != 3 || !strings.Contains(f.plans[1], "peer remove") || strings.Contains(f.plans[2], "peer remove") {
		t.Errorf("plans %q", f.plans)
	}
}

// TestRecreatedNodeReconnects checks that traffic resumes in both directions within seconds after a Node is deleted and
// registered again. Its agent keeps running, so it still has preshared keys and sessions that its peer has discarded.
func TestNodeMadeAnew(t *testing.T) {
	for anew := range 2 {
		all := laneNetwork(t, true, true)
		now := time.Now()
		until(t, all, &now, claim.FirstGeneration, PresharedAgreed)
		rest := []*laneNode{all[1-anew]}
		round(t, rest, now)
		if len(rest[0].have.Lanes[0].Peers) > 0 {
			t.Fatal("the peer stays without its Node")
		}
		all[anew].node.UID, all[anew].claim.UID = "anew", "anew"
		mustReach(t, all, &now, 15*time.Second)
		end := now.Add(30 * time.Second)
		until(t, all, &now, claim.FirstGeneration, PresharedAgreed)
		if now.After(end) {
			t.Errorf("%s: the lanes are as they were after %s", all[anew].node.Name, now.Sub(end))
		}
	}
}

// TestNodeWithCorruptPresharedKeysReconnects checks that traffic resumes within seconds after an agent restarts with an
// unreadable preshared key file.
func TestSecretsRefused(t *testing.T) {
	for loser := range 2 {
		all := laneNetwork(t, true, true)
		now := time.Now()
		until(t, all, &now, claim.FirstGeneration, PresharedAgreed)
		if err := all[loser].folder.File("preshared").Write([]byte("torn")); err != nil {
			t.Fatal(err)
		}
		all[loser].restart()
		round(t, all, now)
		mustReach(t, all, &now, 15*time.Second)
		until(t, all, &now, claim.FirstGeneration, PresharedAgreed)
	}
}
