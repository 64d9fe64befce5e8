package engine

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/rotation"
	"github.com/kithnet/kith/overlay/wireguard"
)

// assertGenerationStays runs the nodes for longer than a key rotation takes, and fails the test if any node's key
// generation is then not want.
func assertGenerationStays(t *testing.T, all []*laneTestNode, now *time.Time, want uint32) {
	t.Helper()
	for end := now.Add(5 * rekeyHoldTime); now.Before(end); *now = now.Add(activeStepInterval) {
		stepAllNodes(t, all, *now)
	}
	for _, n := range all {
		if got := n.Status().Generation; got != want {
			t.Errorf("%s: got generation %d, want %d", n.node.Name, got, want)
		}
	}
}

func TestRotationRequestSurvivesRestart(t *testing.T) {
	all, now := newLaneTestNodes(t, true, true), time.Now()
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
	requested, err := all[0].RequestRotation()
	if err != nil || requested != claim.FirstGeneration+1 {
		t.Fatalf("got generation %d and error %v, want %d", requested, err, claim.FirstGeneration+1)
	}
	all[0].restart()
	awaitRotationComplete(t, all, &now, requested, PresharedAgreed)

	all[0].restart()
	assertGenerationStays(t, all, &now, requested)
}

func TestRotationRequestFailsIfNotStored(t *testing.T) {
	all, now := newLaneTestNodes(t, true, true), time.Now()
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
	if err := os.MkdirAll(filepath.Join(string(all[0].stateDir), "rotation-request", "blocked"), 0o700); err != nil {
		t.Fatal(err)
	}
	if generation, err := all[0].RequestRotation(); err == nil {
		t.Errorf("got generation %d, want an error", generation)
	}
	assertGenerationStays(t, all, &now, claim.FirstGeneration)
}

func TestRotationRequestSurvivesLossOfKeys(t *testing.T) {
	for _, earlierRotations := range []uint32{0, 1, 2, 7} {
		all, now := newLaneTestNodes(t, true, true, true), time.Now()
		awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
		for range earlierRotations {
			awaitRotationComplete(t, all, &now, all[1].mustRotate(t), PresharedAgreed)
		}
		requested, err := all[0].RequestRotation()
		if err != nil {
			t.Fatal(err)
		}
		if err := os.Remove(filepath.Join(string(all[0].stateDir), wireguard.KeyFile)); err != nil {
			t.Fatal(err)
		}
		all[0].restart()
		awaitRotationComplete(t, all, &now, requested, PresharedAgreed)
		assertGenerationStays(t, all, &now, requested)
	}
}

// TestRotationRequestForDiscardedKeysIsIgnored covers a cluster in which every node has lost its keys.
func TestRotationRequestForDiscardedKeysIsIgnored(t *testing.T) {
	all, now := newLaneTestNodes(t, true, true), time.Now()
	awaitRotationComplete(t, all, &now, claim.FirstGeneration, PresharedAgreed)
	if err := all[0].stateDir.SaveRotationRequest(claim.FirstGeneration + 40); err != nil {
		t.Fatal(err)
	}
	all[0].restart()
	assertGenerationStays(t, all, &now, claim.FirstGeneration)
	if got := all[0].Status().RequestedGeneration; got != 0 {
		t.Errorf("the status shows a request for generation %d, want none", got)
	}
	if got := all[0].mustRotate(t); got != claim.FirstGeneration+1 {
		t.Errorf("a new request is for generation %d, want %d", got, claim.FirstGeneration+1)
	}
}

// nodeWithOldKeys returns a node, its only peer, and the time a day ago at which the node generated its keys.
func nodeWithOldKeys(t *testing.T, now *time.Time) (n, peer *laneTestNode, rotated time.Time) {
	t.Helper()
	all := newLaneTestNodes(t, true, true)
	awaitRotationComplete(t, all, now, claim.FirstGeneration, PresharedAgreed)
	rotated = now.Add(-24 * time.Hour).Truncate(time.Second)
	if err := os.Chtimes(all[0].stateDir.File(wireguard.KeyFile).String(), rotated, rotated); err != nil {
		t.Fatal(err)
	}
	return all[0], all[1], rotated
}

// stepBeside runs one Step of n, which sees peer alive and with its current claim.
func (n *laneTestNode) stepBeside(t *testing.T, peer *laneTestNode, now time.Time) error {
	seen := Observation{
		now: now, nodes: []overlay.Node{n.node, peer.node}, claims: []claim.Claim{n.claim, peer.claim},
		members: []overlay.Member{{Name: peer.node.Name, Alive: true}}, deviceState: n.deviceState,
	}
	seen.sites = overlay.NewSites(n.node.Name, seen.nodes)
	_, _, err := n.Step(t.Context(), seen)
	return err
}

// TestRenumberingDoesNotShowAsRotation lets a peer keep claiming generations far ahead.
func TestRenumberingDoesNotShowAsRotation(t *testing.T) {
	now := time.Now()
	n, peer, rotated := nodeWithOldKeys(t, &now)
	keys, _ := n.keys.Public()
	for range 3 {
		n.restart()
		n.rotationInterval = 48 * time.Hour
		peer.claim.Generation += 52
		if err := n.stepBeside(t, peer, now); err != nil {
			t.Fatal(err)
		}
		status := n.Status()
		if want := peer.claim.Generation - 2; status.Generation != want || n.claim.Keys != keys {
			t.Fatalf("got generation %d and keys %v, want %d and %v", status.Generation, n.claim.Keys, want, keys)
		}
		if !status.RotatedAt.Equal(rotated) {
			t.Errorf("got the last rotation at %s, want %s", status.RotatedAt, rotated)
		}
		if latest := rotated.Add(n.rotationInterval); status.NextRotation.After(latest) {
			t.Errorf("got the next rotation at %s, want it by %s", status.NextRotation, latest)
		}
		if status.RequestedGeneration != status.Generation+1 {
			t.Errorf("got a request for generation %d, want %d", status.RequestedGeneration, status.Generation+1)
		}
	}
}

var errCrashed = errors.New("the agent has crashed")

// crashAfterLabel is a Keyring whose agent does nothing more after it has renumbered the keys.
type crashAfterLabel struct{ Keyring }

func (k crashAfterLabel) Renumber(generation uint32) error {
	return cmp.Or(k.Keyring.Renumber(generation), errCrashed)
}

// TestRotationFollowsCrashAfterRenumbering deletes the only peer that was ahead before the agent restarts.
func TestRotationFollowsCrashAfterRenumbering(t *testing.T) {
	now := time.Now()
	n, peer, rotated := nodeWithOldKeys(t, &now)
	peer.claim.Generation += 52
	n.keys = crashAfterLabel{n.keys}
	if err := n.stepBeside(t, peer, now); !errors.Is(err, errCrashed) {
		t.Fatalf("got %v, want %v", err, errCrashed)
	}
	n.restart()
	alone, skippedTo := []*laneTestNode{n}, peer.claim.Generation-2
	stepAllNodes(t, alone, now)
	if got := n.Status(); got.Generation != skippedTo || got.RequestedGeneration != skippedTo+1 || !got.RotatedAt.Equal(rotated) {
		t.Errorf("got generation %d, requested %d, rotated at %s; want %d, %d, %s",
			got.Generation, got.RequestedGeneration, got.RotatedAt, skippedTo, skippedTo+1, rotated)
	}
	awaitRotationComplete(t, alone, &now, skippedTo+1, PresharedAgreed)
	if got := n.Status().RotatedAt; !got.After(rotated) {
		t.Errorf("got the last rotation at %s after a new key, want a later time", got)
	}
}

func TestRenumberingAfterLossOfKeyFileLeavesLastRotationUnknown(t *testing.T) {
	now := time.Now()
	n, peer, _ := nodeWithOldKeys(t, &now)
	peer.claim.Generation += 52
	if err := errors.Join(os.Remove(n.stateDir.File(wireguard.KeyFile).String()), n.stepBeside(t, peer, now)); err != nil {
		t.Fatal(err)
	}
	if got := n.Status().RotatedAt; !got.IsZero() {
		t.Errorf("got the last rotation at %s, want none", got)
	}
}

func TestNodeLagsOnlyIfMostPeersAreAhead(t *testing.T) {
	for _, tt := range []struct {
		peers []rotation.Peer
		want  bool
	}{
		{nil, false},
		{[]rotation.Peer{{Generation: 5}}, false},
		{[]rotation.Peer{{Generation: 6}}, true},
		{[]rotation.Peer{{Generation: 900, Alive: true}, {Generation: 5, Alive: true}}, false},
		{[]rotation.Peer{{Generation: 6}, {Generation: 7}, {Generation: 4, Alive: true}}, true},
	} {
		if got := mostPeersAhead(tt.peers, 5); got != tt.want {
			t.Errorf("%+v: got %t, want %t", tt.peers, got, tt.want)
		}
	}
}

func (n *laneTestNode) mustRotate(t *testing.T) (generation uint32) {
	t.Helper()
	generation, err := n.RequestRotation()
	if err != nil {
		t.Fatal(err)
	}
	return generation
}
