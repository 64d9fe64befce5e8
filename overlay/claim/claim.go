// Package claim signs and verifies claims: a node's advertisement of its WireGuard keys and endpoints.
//
// [Sign] encodes a claim, and [Parse] and [SignedClaim.Verify] decode and authenticate it. A [Store] takes signing keys
// and claims from Node annotations ([Node]) and claims from gossip ([GossipClaim]). It returns each node's current
// [Claim], and the reasons why others were rejected.
//
// Invariants:
//   - A claim is valid for only one Node name and UID. It is verified with the signing key in that Node's annotation,
//     and proves possession of each WireGuard private key.
//   - Of a node's valid claims, the one with the highest epoch wins, regardless of arrival order.
//   - A signing key that has authenticated a node in gossip is pinned for the lifetime of its Node object. Replacing it
//     under the same UID requires an [Acceptance].
//   - CPU and memory use are bounded for any input.
//
// Out of scope: building the mesh from claims (package overlay), transport, and key storage.
package claim

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
)

// The Node annotations in which an agent publishes its public signing key and its signed claim, both in base64.
const (
	SigningKeyAnnotation = "kith.network/signing-public-key"
	Annotation           = "kith.network/claim"
)

// Lanes is the number of WireGuard devices ("lanes") per node. With two devices, one can be rekeyed while the other
// carries the traffic.
const Lanes = 2

// FirstGeneration is the key generation (rotation counter) of a new node. It is above zero because the node's second
// WireGuard device starts with a key of the preceding generation.
const FirstGeneration = 2

// Claim is a node's advertisement of its WireGuard keys and endpoints. The claim with the highest Epoch replaces all
// earlier ones. A lane with a zero key is unused.
type Claim struct {
	Node, UID                     string // the name and UID of the Node object
	Epoch                         uint64
	Keys                          [Lanes]Key
	Generation, SettledGeneration uint32
	// endpoints of the first WireGuard device; the second device uses the next port
	Endpoints []netip.AddrPort
	// the key that verified the claim; set by Store.Claims, and not part of the signed data
	SigningKey SigningKey
}

// Stored is the local node's last claim on disk: the signed encoding, and the Node UID that it was signed for.
type Stored struct {
	UID    string
	Signed []byte
}

// SigningKey is the Ed25519 public key that verifies a node's claims.
type SigningKey [ed25519.PublicKeySize]byte

// Signature is an Ed25519 signature made with a node's signing key or with one of its WireGuard keys (see [ProveKey]).
type Signature [ed25519.SignatureSize]byte

// Signer signs a message without exposing the private key.
type Signer func(message []byte) Signature

// Errors for a claim that cannot be parsed or verified.
var (
	errVersion    = errors.New("unknown version")
	errMalformed  = errors.New("malformed")
	errSignature  = errors.New("not signed by the Node's signing key")
	errPossession = errors.New("contains a WireGuard key without proof of possession")
)

// parseSigningKey parses a key in standard base64.
func parseSigningKey(s string) (SigningKey, error) {
	raw, err := base64.StdEncoding.Strict().DecodeString(s)
	if err != nil || len(raw) != len(SigningKey{}) {
		return SigningKey{}, fmt.Errorf("parse signing key: want %d bytes in base64", len(SigningKey{}))
	}
	return SigningKey(raw), nil
}

func (k SigningKey) String() string { return base64.StdEncoding.EncodeToString(k[:]) }

// Verify reports whether sig is k's signature of message.
func (k SigningKey) Verify(message []byte, sig Signature) bool {
	return ed25519.Verify(k[:], message, sig[:])
}

// Sign encodes c and signs it with sign. It also signs with each WireGuard private key, through lanes, to prove that
// the node has those keys. A node therefore cannot advertise another node's public key. The encoding omits the node's
// name and UID, but the signatures cover them.
func Sign(c Claim, sign Signer, lanes [Lanes]Signer) ([]byte, error) {
	body, err := c.appendBody(nil)
	if err != nil {
		return nil, fmt.Errorf("sign claim of %s: %w", c.Node, err)
	}
	for lane, key := range c.Keys {
		var proof Signature
		if !key.IsZero() {
			proof = lanes[lane](c.possessionMessage(lane))
		}
		body = append(body, proof[:]...)
	}
	sig := sign(c.claimMessage(body))
	return append(body, sig[:]...), nil
}

// claimMessage returns the bytes that the signing key signs. Each signed message starts with a purpose string for
// domain separation, so that a signature cannot be reused for another purpose.
func (c Claim) claimMessage(body []byte) []byte {
	return append(c.signedMessagePrefix("kith claim 1"), body...)
}

func (c Claim) possessionMessage(lane int) []byte {
	return append(append(c.signedMessagePrefix("kith lane key 1"), byte(lane)), c.Keys[lane][:]...)
}

func (c Claim) signedMessagePrefix(purpose string) []byte {
	var b []byte
	for _, s := range []string{purpose, c.Node, c.UID} {
		b = binary.BigEndian.AppendUint32(b, uint32(len(s)))
		b = append(b, s...)
	}
	return b
}

// SignedClaim is a claim that has been parsed but not yet verified.
type SignedClaim struct {
	claim            Claim
	possessionProofs [Lanes]Signature
	sig              Signature
	raw              []byte
}

// Epoch returns the claim's epoch, which is not yet authenticated.
func (s SignedClaim) Epoch() uint64 { return s.claim.Epoch }

// Verify checks the signature and the proofs of possession for the given node name, UID and signing key, and returns
// the claim.
func (s SignedClaim) Verify(node, uid string, key SigningKey) (Claim, error) {
	c := s.claim
	c.Node, c.UID = node, uid
	if !key.Verify(c.claimMessage(s.raw[:len(s.raw)-len(s.sig)]), s.sig) {
		return Claim{}, errSignature
	}
	for lane, laneKey := range c.Keys {
		if !laneKey.IsZero() && !laneKey.verifyProof(c.possessionMessage(lane), s.possessionProofs[lane]) {
			return Claim{}, fmt.Errorf("lane %d %w", lane, errPossession)
		}
	}
	return c, nil
}

// IsForNode reports whether the claim was created for this node name and UID, according to the signatures made with its
// WireGuard keys. Unlike Verify it needs no signing key, and so it does not authenticate the claim.
func (s SignedClaim) IsForNode(node, uid string) bool {
	c := s.claim
	c.Node, c.UID = node, uid
	for lane, key := range c.Keys {
		if !key.IsZero() && key.verifyProof(c.possessionMessage(lane), s.possessionProofs[lane]) {
			return true
		}
	}
	return false
}
