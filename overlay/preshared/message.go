package preshared

import (
	"crypto/mlkem"
	"crypto/sha256"
	"encoding/binary"
	"errors"

	"github.com/kithnet/kith/overlay/claim"
)

// The kinds of messages.
const (
	kindRequest = iota + 1
	kindResponse
	kindDecline
)

const (
	protocolVersion = 1
	maxNameLength   = 253
	signatureSize   = len(claim.Signature{})
)

// message is a preshared key negotiation message. A request's payload is an ML-KEM encapsulation key. A response's
// payload is the request's hash and a ciphertext. A decline's payload is only the request's hash.
type message struct {
	kind        byte
	lane        byte
	sequence    uint64 // sequence number of the request; increases with each new request
	from, to    string
	senderKey   claim.Key // the sender's public key on the WireGuard device (lane) being negotiated
	receiverKey claim.Key // the receiver's public key on the WireGuard device (lane) being negotiated
	payload     []byte

	body []byte // the encoded message without the signature
	sig  claim.Signature
}

// errMalformed is returned for a message that cannot be parsed.
var errMalformed = errors.New("malformed")

func payloadSize(kind byte) int {
	switch kind {
	case kindRequest:
		return mlkem.EncapsulationKeySize768
	case kindResponse:
		return sha256.Size + mlkem.CiphertextSize768
	}
	return sha256.Size
}

// encodeAndSign returns the message's canonical encoding: version, kind, WireGuard device index, sequence number, both
// node names (length-prefixed), both public keys, payload and signature. It also stores the body and signature in m.
func (m *message) encodeAndSign(self Self, to Peer) []byte {
	m.body = append([]byte{protocolVersion, m.kind, m.lane}, binary.BigEndian.AppendUint64(nil, m.sequence)...)
	for _, name := range []string{m.from, m.to} {
		m.body = append(append(m.body, byte(len(name))), name...)
	}
	m.body = append(append(m.body, m.senderKey[:]...), m.receiverKey[:]...)
	m.body = append(m.body, m.payload...)
	m.sig = self.Sign(m.signingInput(self.UID, to.UID))
	return append(m.body[:len(m.body):len(m.body)], m.sig[:]...)
}

// signingInput returns the bytes that are signed: a purpose string for domain separation, both nodes' UIDs, and the
// body.
func (m *message) signingInput(from, to string) []byte {
	var b []byte
	for _, s := range []string{"kith preshared key 1", from, to} {
		b = append(binary.BigEndian.AppendUint32(b, uint32(len(s))), s...)
	}
	return append(b, m.body...)
}

func (m *message) hash() [sha256.Size]byte { return sha256.Sum256(m.body) }

// parse decodes the output of encodeAndSign without verifying it, and rejects any other input.
func parse(b []byte) (*message, error) {
	m := &message{}
	rest := b
	take := func(n int) []byte {
		if len(rest) < n {
			rest = nil
			return make([]byte, n)
		}
		field := rest[:n]
		rest = rest[n:]
		return field
	}
	head := take(3)
	m.kind, m.lane = head[1], head[2]
	m.sequence = binary.BigEndian.Uint64(take(8))
	m.from = string(take(int(take(1)[0])))
	m.to = string(take(int(take(1)[0])))
	m.senderKey, m.receiverKey = claim.Key(take(len(claim.Key{}))), claim.Key(take(len(claim.Key{})))
	if head[0] != protocolVersion || m.kind < kindRequest || m.kind > kindDecline || m.lane >= claim.Lanes ||
		len(rest) != payloadSize(m.kind)+signatureSize || m.from == "" || m.to == "" || len(m.from) > maxNameLength || len(m.to) > maxNameLength {
		return nil, errMalformed
	}
	m.payload = take(payloadSize(m.kind))
	m.body, m.sig = b[:len(b)-signatureSize], claim.Signature(rest)
	return m, nil
}

// verify checks that the message is addressed to the node with this name and UID, and that the node described by from
// sent and signed it.
func (m *message) verify(name, uid string, from Peer) error {
	if m.to != name || m.from != from.Name || m.from == name {
		return ErrUnknownPeer
	}
	if !from.SigningKey.Verify(m.signingInput(from.UID, uid), m.sig) {
		return errSignature
	}
	return nil
}
