package engine

import (
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay/claim"
)

type (
	// OwnClaimStore persists this node's last claim (signed key advertisement) across restarts. LoadClaim returns the
	// zero value if there is none.
	OwnClaimStore interface {
		LoadClaim() (claim.Stored, error)
		SaveClaim(claim.Stored) error
	}
	// Signer signs with this node's signing key.
	Signer interface {
		Public() claim.SigningKey
		Sign(message []byte) claim.Signature
	}
)

// OwnClaim manages this node's claim, the signed advertisement of its keys and endpoints. Each change is signed with a
// higher epoch and saved to disk before subscribers are notified.
type OwnClaim struct {
	node   string
	store  OwnClaimStore
	signer Signer
	// returns the signer for a WireGuard public key, or nil if this node lacks its private key
	signerForKey func(claim.Key) claim.Signer
	now          func() time.Time
	changed      task.Signal

	mu          sync.Mutex
	claim       claim.Claim
	signedBytes []byte
}

// NewOwnClaim resumes from the claim in store. If that is unusable, it logs the reason and starts without a claim.
// prove returns a signer that uses the private key of the given WireGuard public key, or nil if this node does not have
// it.
func NewOwnClaim(log *slog.Logger, node string, store OwnClaimStore, signer Signer, prove func(claim.Key) claim.Signer) *OwnClaim {
	o := &OwnClaim{
		node: node, store: store, signer: signer, signerForKey: prove, now: time.Now,
	}
	if err := o.loadStored(); err != nil {
		log.Warn("ignoring the stored claim; signing a new one", "error", err)
	}
	return o
}

func (o *OwnClaim) loadStored() error {
	own, err := o.store.LoadClaim()
	if err != nil || own.Signed == nil {
		return err
	}
	signed, err := claim.Parse(own.Signed)
	if err != nil {
		return err
	}
	if o.claim, err = signed.Verify(o.node, own.UID, o.signer.Public()); err != nil {
		return err
	}
	o.signedBytes = own.Signed
	return nil
}

// Update applies change to this node's claim, then signs and saves the claim unless nothing changed. Update sets the
// epoch (sequence number) itself, to a value above the previous epoch and at least the current Unix time. The epoch
// therefore increases even after a disk loss.
func (o *OwnClaim) Update(change func(*claim.Claim)) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	next := o.claim
	next.Endpoints = slices.Clone(next.Endpoints)
	change(&next)
	next.Node, next.Epoch = o.node, o.claim.Epoch
	if o.signedBytes != nil && claimsEqual(next, o.claim) {
		return nil
	}
	next.Epoch = max(o.claim.Epoch+1, uint64(o.now().Unix()))
	var lanes [claim.Lanes]claim.Signer
	for lane, key := range next.Keys {
		if lanes[lane] = o.signerForKey(key); lanes[lane] == nil && !key.IsZero() {
			return fmt.Errorf("claim key %s: this node has no private key for it", key)
		}
	}
	signed, err := claim.Sign(next, o.signer.Sign, lanes)
	if err == nil {
		err = o.store.SaveClaim(claim.Stored{UID: next.UID, Signed: signed})
	}
	if err != nil {
		return err
	}
	o.claim, o.signedBytes = next, signed
	o.changed.Notify()
	return nil
}

// Current returns this node's claim and its signed encoding, which is nil if there is no claim yet.
func (o *OwnClaim) Current() (claim.Claim, []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.claim, o.signedBytes
}

// Changed returns a new subscription to changes of the claim.
func (o *OwnClaim) Changed() <-chan struct{} { return o.changed.Subscribe() }

// SigningKey returns the public key that verifies this node's claims.
func (o *OwnClaim) SigningKey() claim.SigningKey { return o.signer.Public() }

func claimsEqual(a, b claim.Claim) bool {
	return a.Node == b.Node && a.UID == b.UID && a.Epoch == b.Epoch && a.Keys == b.Keys &&
		a.Generation == b.Generation && a.SettledGeneration == b.SettledGeneration && slices.Equal(a.Endpoints, b.Endpoints)
}
