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
	request = iota + 1
	answer
	decline
)

const (
	version   = 1
	maxName   = 253
	signature = len(claim.Signature{})
)

// message is a key negotiation message. The payload of a request is an ML-KEM encapsulation key. That of a response is
// the request's hash and a ciphertext, and that of a decline is only the hash.
type message struct {
	kind     byte
	lane     byte
	number   uint64 // sequence number of the request; increases with each new one
	from, to string
	own      claim.Key // the sender's WireGuard public key on the lane
	other    claim.Key // the receiver's WireGuard public key on the lane
	payload  []byte

	body []byte // the encoded message without the signature
	sig  claim.Signature
}

// ErrMalformed is returned for a message that cannot be parsed.
var ErrMalformed = errors.New("malformed")

func payloadSize(kind byte) int {
	switch kind {
	case request:
		return mlkem.EncapsulationKeySize768
	case answer:
		return sha256.Size + mlkem.CiphertextSize768
	}
	return sha256.Size
}

// encodeAndSign returns the message's canonical encoding: version, kind, lane, sequence number, both names
// (length-prefixed), both keys, payload and signature.
func (m *message) seal(self Self, to Other) []byte {
	m.body = append([]byte{version, m.kind, m.lane}, binary.BigEndian.AppendUint64(nil, m.number)...)
	for _, name := range []string{m.from, m.to} {
		m.body = append(append(m.body, byte(len(name))), name...)
	}
	m.body = append(append(m.body, m.own[:]...), m.other[:]...)
	m.body = append(m.body, m.payload...)
	m.sig = self.Sign(m.signed(self.UID, to.UID))
	return append(m.body[:len(m.body):len(m.body)], m.sig[:]...)
}

// signingInput returns the bytes that are signed: a purpose string for domain separation, both nodes' UIDs, and the
// body.
func (m *message) signed(from, to string) []byte {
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
	m.number = binary.BigEndian.Uint64(take(8))
	m.from = string(take(int(take(1)[0])))
	m.to = string(take(int(take(1)[0])))
	m.own, m.other = claim.Key(take(len(claim.Key{}))), claim.Key(take(len(claim.Key{})))
	if head[0] != version || m.kind < request || m.kind > decline || m.lane >= claim.Lanes ||
		len(rest) != payloadSize(m.kind)+signature || m.from == "" || m.to == "" || len(m.from) > maxName || len(m.to) > maxName {
		return nil, ErrMalformed
	}
	m.payload = take(payloadSize(m.kind))
	m.body, m.sig = b[:len(b)-signature], claim.Signature(rest)
	return m, nil
}

// verify checks that the message is addressed to the node with this name and UID, and was sent and signed by from.
func (m *message) verify(name, uid string, from Other) error {
	if m.to != name || m.from != from.Name || m.from == name {
		return ErrStranger
	}
	if !from.Signing.Verify(m.signed(from.UID, uid), m.sig) {
		return ErrSignature
	}
	return nil
}
