package engine

import (
	"os"
	"path/filepath"
	"testing"
	"time"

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
			awaitRotationComplete(t, all, &now, all[1].Rotate(), PresharedAgreed)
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
	if got := all[0].Status().Requested; got != 0 {
		t.Errorf("the status shows a request for generation %d, want none", got)
	}
	if got := all[0].Rotate(); got != claim.FirstGeneration+1 {
		t.Errorf("a new request is for generation %d, want %d", got, claim.FirstGeneration+1)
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
