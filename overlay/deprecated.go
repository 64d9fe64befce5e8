package overlay

import (
	"crypto/ed25519"
	"time"

	"github.com/kithnet/kith/overlay/claim"
)

// Deprecated: Use the names in package claim.
type (
	Budget      = claim.Budget
	Cause       = claim.Cause
	Claim       = claim.Claim
	Heard       = claim.Heard
	Key         = claim.Key
	Refusal     = claim.Rejection
	Refusals    = claim.Rejections
	SealedClaim = claim.SignedClaim
	Sign        = claim.Signer
	Signature   = claim.Signature
	SigningKey  = claim.SigningKey
)

// Deprecated: Use the names in package claim.
const (
	AddressConflict      = claim.AddressConflict
	BadSignature         = claim.BadSignature
	ClaimAnnotation      = claim.Annotation
	EpochTwice           = claim.EpochTwice
	FirstGeneration      = claim.FirstGeneration
	Lanes                = claim.Lanes
	Malformed            = claim.Malformed
	NoSigningKey         = claim.NoSigningKey
	NotItsKey            = claim.NotItsKey
	OldEpoch             = claim.OldEpoch
	OtherVersion         = claim.OtherVersion
	SigningKeyAnnotation = claim.SigningKeyAnnotation
	TooMany              = claim.TooMany
	UnknownNode          = claim.UnknownNode
	WrongAddress         = claim.WrongAddress
)

// Deprecated: Use the names in package claim.
var (
	ErrMalformed  = claim.ErrMalformed
	ErrPossession = claim.ErrPossession
	ErrSignature  = claim.ErrSignature
	ErrVersion    = claim.ErrVersion
)

// Deprecated: Use claim.Parse.
func ParseClaim(b []byte) (SealedClaim, error) { return claim.Parse(b) }

// Deprecated: Use claim.ParseSigningKey.
func ParseSigningKey(s string) (SigningKey, error) { return claim.ParseSigningKey(s) }

// Deprecated: Use claim.ProveKey.
func ProveKey(key ed25519.PrivateKey, message []byte) Signature { return claim.ProveKey(key, message) }

// Deprecated: Use claim.Sign.
func Seal(c Claim, sign Sign, lanes [Lanes]Sign) ([]byte, error) { return claim.Sign(c, sign, lanes) }

// Deprecated: Use claim.WireGuardKeys.
func WireGuardKeys(key ed25519.PrivateKey) (private [32]byte, public Key) {
	return claim.WireGuardKeys(key)
}

// Deprecated: Use claim.Store.
type Ledger struct{ store *claim.Store }

// Deprecated: Use claim.NewStore, which also pins signing keys.
func NewLedger(port uint16) *Ledger {
	store := claim.NewStore(port)
	store.FollowKeys()
	return &Ledger{store}
}

func (l *Ledger) SetNodes(nodes []Node) []Refusal   { return l.store.SetNodes(Claimants(nodes)) }
func (l *Ledger) Hear(h Heard, now time.Time) error { return l.store.Verify(h, now) }
func (l *Ledger) Revision() uint64                  { return l.store.Revision() }
func (l *Ledger) Claims() []Claim                   { return l.store.Claims() }
func (l *Ledger) Published(nodes []Node) []Node     { return Published(nodes, l.store) }
func (l *Ledger) Refuse(r Refusal)                  { l.store.Reject(r) }
func (l *Ledger) Refused() []Refusals               { return l.store.Rejected() }
