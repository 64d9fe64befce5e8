package claim

import (
	"crypto/ed25519"
	"crypto/sha512"
	"math/big"
	"slices"
)

// Each WireGuard key is derived from an Ed25519 key, using the birational map between edwards25519 and Curve25519 (RFC
// 7748, section 4.1). A node can therefore sign with it to prove possession of the private key, which a plain X25519
// key cannot do. See Thormarker, "On using the same key pair for Ed25519 and an X25519 based KEM", 2021.

// WireGuardKeys converts an Ed25519 key to the X25519 key pair that WireGuard uses.
func WireGuardKeys(key ed25519.PrivateKey) (private [32]byte, public Key) {
	h := sha512.Sum512(key.Seed())
	private = [32]byte(h[:32])
	private[0] &= 248
	private[31] = private[31]&127 | 64
	// Map the Edwards y coordinate to the Montgomery u coordinate: u = (1+y) / (1-y).
	y := decodeLittleEndian(key.Public().(ed25519.PublicKey), signBit)
	return private, Key(encodeLittleEndian(fieldDivide(plusOne(y), oneMinus(y))))
}

// ProveKey proves possession of a WireGuard key by signing message with the Ed25519 key that the WireGuard key was
// derived from. The verifier needs the Ed25519 public key's sign bit, which the X25519 public key lacks. The signature
// therefore carries the sign bit in its top bit, which is otherwise always zero.
func ProveKey(key ed25519.PrivateKey, message []byte) Signature {
	sig := Signature(ed25519.Sign(key, message))
	sig[63] |= key.Public().(ed25519.PublicKey)[31] & signBit
	return sig
}

const signBit = 0x80

// verifyProof reports whether proof is the result of ProveKey for message and the private key of k.
func (k Key) verifyProof(message []byte, proof Signature) bool {
	u := decodeLittleEndian(k[:], 0)
	if u.Cmp(fieldPrime()) >= 0 || plusOne(u).Cmp(fieldPrime()) == 0 {
		return false
	}
	// Map the Montgomery u coordinate back to the Edwards y coordinate: y = (u-1) / (u+1).
	public := encodeLittleEndian(fieldDivide(new(big.Int).Sub(u, big.NewInt(1)), plusOne(u)))
	public[31] |= proof[63] & signBit
	proof[63] &^= signBit
	return ed25519.Verify(public[:], message, proof[:])
}

// fieldPrime returns 2^255 - 19, the prime of Curve25519's field.
func fieldPrime() *big.Int {
	p := new(big.Int).Lsh(big.NewInt(1), 255)
	return p.Sub(p, big.NewInt(19))
}

func plusOne(n *big.Int) *big.Int  { return new(big.Int).Add(n, big.NewInt(1)) }
func oneMinus(n *big.Int) *big.Int { return new(big.Int).Sub(big.NewInt(1), n) }

// fieldDivide returns a/b modulo fieldPrime. b must not be zero.
func fieldDivide(a, b *big.Int) *big.Int {
	p := fieldPrime()
	q := new(big.Int).ModInverse(new(big.Int).Mod(b, p), p)
	return q.Mul(q, a).Mod(q, p)
}

// decodeLittleEndian decodes a little-endian integer, ignoring the bits of its last byte that are set in mask.
func decodeLittleEndian(b []byte, mask byte) *big.Int {
	r := slices.Clone(b)
	r[len(r)-1] &^= mask
	slices.Reverse(r)
	return new(big.Int).SetBytes(r)
}

func encodeLittleEndian(n *big.Int) (b [32]byte) {
	n.FillBytes(b[:])
	slices.Reverse(b[:])
	return b
}
