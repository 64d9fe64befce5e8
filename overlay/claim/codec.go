package claim

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
)

// With maxEndpoints, the largest signed claim has 426 bytes, which fits memberlist's 512-byte limit for node metadata.
const (
	claimVersion = 1
	maxEndpoints = 8
)

// appendBody appends the claim's canonical encoding to b: the format version, Epoch, Generation, SettledGeneration,
// Keys, the number of endpoints, and the endpoints. An endpoint is a family byte (4 or 6), an IP and a port. Integers
// are big-endian. The signatures are not included: Sign appends them.
func (c Claim) appendBody(b []byte) ([]byte, error) {
	if len(c.Endpoints) > maxEndpoints {
		return nil, fmt.Errorf("%d endpoints, at most %d", len(c.Endpoints), maxEndpoints)
	}
	if c.Keys == [Lanes]Key{} {
		return nil, fmt.Errorf("no WireGuard key")
	}
	b = append(b, claimVersion)
	b = binary.BigEndian.AppendUint64(b, c.Epoch)
	b = binary.BigEndian.AppendUint32(b, c.Generation)
	b = binary.BigEndian.AppendUint32(b, c.SettledGeneration)
	for _, key := range c.Keys {
		b = append(b, key[:]...)
	}
	b = append(b, byte(len(c.Endpoints)))
	for _, ep := range c.Endpoints {
		if !ep.Addr().IsValid() || ep.Addr().Zone() != "" {
			return nil, fmt.Errorf("endpoint %s has an invalid or zoned address", ep)
		}
		b = appendEndpoint(b, ep)
	}
	return b, nil
}

func appendEndpoint(b []byte, ep netip.AddrPort) []byte {
	addr := ep.Addr().Unmap()
	family := byte(6)
	if addr.Is4() {
		family = 4
	}
	b = append(b, family)
	b = append(b, addr.AsSlice()...)
	return binary.BigEndian.AppendUint16(b, ep.Port())
}

// Parse decodes the output of [Sign] without verifying it. It rejects non-canonical encodings and trailing bytes.
func Parse(b []byte) (SignedClaim, error) {
	c := fieldReader{rest: b}
	if version := c.readByte(); c.failed || version != claimVersion {
		return SignedClaim{}, fmt.Errorf("parse claim: %w", errVersion)
	}
	s := SignedClaim{raw: bytes.Clone(b)}
	s.claim.Epoch = binary.BigEndian.Uint64(c.readBytes(8))
	s.claim.Generation = binary.BigEndian.Uint32(c.readBytes(4))
	s.claim.SettledGeneration = binary.BigEndian.Uint32(c.readBytes(4))
	for lane := range s.claim.Keys {
		s.claim.Keys[lane] = Key(c.readBytes(len(Key{})))
	}
	for range c.readCount(maxEndpoints) {
		s.claim.Endpoints = append(s.claim.Endpoints, c.readEndpoint())
	}
	for lane, key := range s.claim.Keys {
		s.possessionProofs[lane] = Signature(c.readBytes(len(Signature{})))
		if key.IsZero() && s.possessionProofs[lane] != (Signature{}) {
			c.failed = true
		}
	}
	s.sig = Signature(c.readBytes(len(Signature{})))
	if c.failed || len(c.rest) > 0 || s.claim.Keys == [Lanes]Key{} {
		return SignedClaim{}, fmt.Errorf("parse claim: %w", errMalformed)
	}
	return s, nil
}

// fieldReader reads consecutive fields from a byte slice. After a truncated or invalid field, it sets failed and
// returns zeros.
type fieldReader struct {
	rest   []byte
	failed bool
}

func (r *fieldReader) readBytes(n int) []byte {
	if r.failed || len(r.rest) < n {
		r.failed = true
		return make([]byte, n)
	}
	field := r.rest[:n]
	r.rest = r.rest[n:]
	return field
}

func (r *fieldReader) readByte() byte { return r.readBytes(1)[0] }

func (r *fieldReader) readCount(limit int) int {
	n := int(r.readByte())
	if n > limit {
		r.failed = true
		return 0
	}
	return n
}

func (r *fieldReader) readEndpoint() netip.AddrPort {
	size := 16
	switch r.readByte() {
	case 4:
		size = 4
	case 6:
	default:
		r.failed = true
	}
	addr, _ := netip.AddrFromSlice(r.readBytes(size))
	// Reject an IPv4-mapped address, so that each IPv4 address has only one valid encoding.
	if addr.Is4In6() {
		r.failed = true
	}
	return netip.AddrPortFrom(addr, binary.BigEndian.Uint16(r.readBytes(2)))
}
