package engine

import (
	"testing"
	"time"

	"github.com/kithnet/kith/overlay/claim"
)

func TestOnlyClaimsThatLowerOrRestoreTheSettledGenerationWait(t *testing.T) {
	var a claimAnnotation
	now := time.Unix(1e9, 0)
	for _, step := range []struct {
		what                string
		after               time.Duration
		epoch               byte
		generation, settled uint32
		wantEpoch           byte
	}{
		{"the first claim", 0, 1, 2, 2, 1},
		{"a node joins", time.Hour, 2, 2, 1, 1},
		{"the node has joined", 5 * time.Second, 3, 2, 2, 1},
		{"a minute later", time.Minute, 3, 2, 2, 1},
		{"much later", reissuedClaimDelay, 3, 2, 2, 3},
		{"a lane fails", 0, 4, 2, 1, 3},
		{"the lane stays down", unsettledClaimDelay, 4, 2, 1, 4},
		{"the lane recovers", 0, 5, 2, 2, 5},
		{"a rotation starts", 0, 6, 3, 2, 6},
		{"the rotation ends", 0, 7, 3, 3, 7},
	} {
		now = now.Add(step.after)
		current := claim.Claim{Epoch: uint64(step.epoch), Generation: step.generation, SettledGeneration: step.settled}
		if got := a.update(current, []byte{step.epoch}, now); got[0] != step.wantEpoch {
			t.Errorf("%s: got the claim of epoch %d, want %d", step.what, got[0], step.wantEpoch)
		}
	}
}
