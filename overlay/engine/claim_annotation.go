package engine

import (
	"time"

	"github.com/kithnet/kith/overlay/claim"
)

// When a node joins, every other node lowers its settled generation for a few seconds, while it negotiates preshared
// keys with the new node. Gossip carries those claims at once. Writing them to the Nodes too would cause two updates
// per node, each of which the API server sends to every agent.
const (
	// unsettledClaimDelay is how long a claim that only lowers the settled generation waits to be written to the Node.
	unsettledClaimDelay = 30 * time.Second
	// reissuedClaimDelay is that time for a claim that differs only in its epoch. The claim is still written, for a
	// peer that received the unsettled claim and then lost gossip.
	reissuedClaimDelay = 10 * time.Minute
)

// claimAnnotation selects the claim that the local Node's annotation should hold. The zero value is ready to use.
type claimAnnotation struct {
	claim  claim.Claim
	signed []byte

	// the epoch of the claim that is waiting, and since when
	waitingEpoch uint64
	waitingSince time.Time
}

// update returns the signed claim to write: the current one, or the previous result while the current one must wait.
func (a *claimAnnotation) update(current claim.Claim, signed []byte, now time.Time) []byte {
	if current.Epoch != a.waitingEpoch {
		a.waitingEpoch, a.waitingSince = current.Epoch, now
	}
	if a.signed == nil || now.Sub(a.waitingSince) >= a.delayFor(current) {
		a.claim, a.signed = current, signed
	}
	return a.signed
}

func (a *claimAnnotation) delayFor(current claim.Claim) time.Duration {
	rest := current
	rest.Epoch, rest.SettledGeneration = a.claim.Epoch, a.claim.SettledGeneration
	switch {
	case !claimsEqual(rest, a.claim) || current.SettledGeneration > a.claim.SettledGeneration:
		return 0
	case current.SettledGeneration < a.claim.SettledGeneration:
		return unsettledClaimDelay
	}
	return reissuedClaimDelay
}
