package claim

import (
	"bytes"
	"crypto/ecdh"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"math/big"
	"math/rand/v2"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kithnet/kith/internal/kithtest"
)

// testNode is a node with the private keys to sign claims.
type testNode struct {
	name, uid            string
	signingPrivateKey    ed25519.PrivateKey
	wireGuardPrivateKeys [Lanes]ed25519.PrivateKey
}

func newTestNode(name string) testNode {
	private := func(purpose string) ed25519.PrivateKey {
		seed := make([]byte, ed25519.SeedSize)
		copy(seed, purpose+name)
		return ed25519.NewKeyFromSeed(seed)
	}
	return testNode{name: name, uid: "uid-" + name, signingPrivateKey: private("sign "), wireGuardPrivateKeys: [Lanes]ed25519.PrivateKey{private("lane 0 "), private("lane 1 ")}}
}

func (n testNode) wireGuardPublicKey(lane int) Key {
	_, public := WireGuardKeys(n.wireGuardPrivateKeys[lane])
	return public
}

func (n testNode) claim(epoch uint64) Claim {
	return Claim{
		Node: n.name, UID: n.uid, Epoch: epoch, Keys: [Lanes]Key{n.wireGuardPublicKey(0), n.wireGuardPublicKey(1)}, Generation: 7, SettledGeneration: 6,
		Endpoints: kithtest.AddrPorts("172.18.0."+string('0'+n.name[0]-'a'+1)+":51820", "[fd00:18::1]:51820"),
	}
}

func (n testNode) sign(c Claim) []byte {
	b, err := Sign(c, claimSignerFor(n.signingPrivateKey), [Lanes]Signer{possessionSignerFor(n.wireGuardPrivateKeys[0]), possessionSignerFor(n.wireGuardPrivateKeys[1])})
	if err != nil {
		panic(err)
	}
	return b
}

func claimSignerFor(key ed25519.PrivateKey) Signer {
	return func(m []byte) Signature { return Signature(ed25519.Sign(key, m)) }
}

func possessionSignerFor(key ed25519.PrivateKey) Signer {
	return func(m []byte) Signature { return ProveKey(key, m) }
}

func (n testNode) signingKey() SigningKey {
	return SigningKey(n.signingPrivateKey.Public().(ed25519.PublicKey))
}

func (n testNode) nodeObject(record []byte) Node {
	return Node{Name: n.name, UID: n.uid, SigningKey: n.signingKey().String(), Claim: base64.StdEncoding.EncodeToString(record)}
}

func parseAndVerify(t *testing.T, record []byte, by testNode) (Claim, error) {
	t.Helper()
	s, err := Parse(record)
	if err != nil {
		t.Fatal(err)
	}
	return s.Verify(by.name, by.uid, by.signingKey())
}

func TestSignedClaimParsesAndVerifiesUnchanged(t *testing.T) {
	a := newTestNode("a")
	largest, least := a.claim(1<<64-1), a.claim(0)
	largest.Endpoints = nil
	for range maxEndpoints {
		largest.Endpoints = append(largest.Endpoints, kithtest.AddrPorts("[fd00:18::1]:51820")...)
	}
	least.Keys[1], least.Endpoints = Key{}, nil
	for name, want := range map[string]Claim{"least": least, "usual": a.claim(9), "largest": largest} {
		record := a.sign(want)
		if len(record) > 512 {
			t.Errorf("%s: got %d bytes, want at most 512", name, len(record))
		}
		got, err := parseAndVerify(t, record, a)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if diff := cmp.Diff(want, got, cmpopts.EquateComparable(kithtest.AddrPorts("1.1.1.1:1")[0]), cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

// TestClaimCannotBeForgedOrReused checks that a claim is invalid under another name or UID, and that a node cannot
// advertise another node's WireGuard key.
func TestClaimCannotBeForgedOrReused(t *testing.T) {
	a, attacker := newTestNode("a"), newTestNode("b")
	victim := a.sign(a.claim(3))
	if _, err := parseAndVerify(t, victim, attacker); !errors.Is(err, errSignature) {
		t.Errorf("another node's claim under the attacker's name: got %v, want ErrSignature", err)
	}
	as := attacker
	as.name, as.uid = a.name, a.uid
	s, _ := Parse(as.sign(a.claim(4)))
	if _, err := s.Verify(a.name, a.uid, a.signingKey()); !errors.Is(err, errSignature) {
		t.Errorf("a claim forged under the victim's name: got %v, want ErrSignature", err)
	}
	reborn := a
	reborn.uid = "other"
	if _, err := parseAndVerify(t, victim, reborn); !errors.Is(err, errSignature) {
		t.Errorf("a claim for the previous Node UID: got %v, want ErrSignature", err)
	}
	stolen := attacker.claim(5)
	stolen.Keys[0] = a.wireGuardPublicKey(0)
	if _, err := parseAndVerify(t, attacker.sign(stolen), attacker); !errors.Is(err, errPossession) {
		t.Errorf("a stolen WireGuard key: got %v, want ErrPossession", err)
	}
	// Copying the victim's proof of possession fails too, because it covers the victim's name.
	copied := bytes.Clone(victim)
	proofs := len(copied) - 3*len(Signature{})
	body := copied[:proofs+2*len(Signature{})]
	sig := claimSignerFor(attacker.signingPrivateKey)(attacker.claim(3).claimMessage(body))
	if _, err := parseAndVerify(t, append(body, sig[:]...), attacker); !errors.Is(err, errPossession) {
		t.Errorf("a stolen WireGuard key with its proof: got %v, want ErrPossession", err)
	}
	swapped := a.claim(6)
	swapped.Keys[0], swapped.Keys[1] = swapped.Keys[1], swapped.Keys[0]
	if _, err := parseAndVerify(t, a.sign(swapped), a); !errors.Is(err, errPossession) {
		t.Errorf("a proof for the other lane's key: got %v, want ErrPossession", err)
	}
}

func TestTamperedOrTruncatedClaimIsRejected(t *testing.T) {
	a := newTestNode("a")
	record := a.sign(a.claim(1))
	for i := range record {
		bit := 8*i + i%8
		tampered := bytes.Clone(record)
		tampered[bit/8] ^= 1 << (bit % 8)
		s, err := Parse(tampered)
		if err != nil {
			continue
		}
		if _, err := s.Verify(a.name, a.uid, a.signingKey()); err == nil {
			t.Fatalf("the claim verifies with bit %d flipped", bit)
		}
	}
	for n := range record {
		if _, err := Parse(record[:n]); err == nil {
			t.Errorf("Parse accepted a claim truncated to %d bytes", n)
		}
	}
	if _, err := Parse(append(record, 0)); !errors.Is(err, errMalformed) {
		t.Errorf("trailing bytes: got %v, want ErrMalformed", err)
	}
}

func TestSignRejectsInvalidClaims(t *testing.T) {
	a := newTestNode("a")
	many, zone, keyless := a.claim(1), a.claim(1), a.claim(1)
	for range maxEndpoints {
		many.Endpoints = append(many.Endpoints, many.Endpoints[0])
	}
	zone.Endpoints = kithtest.AddrPorts("[fe80::1%eth0]:1")
	keyless.Keys = [Lanes]Key{}
	for name, c := range map[string]Claim{"endpoints": many, "zone": zone, "no key": keyless} {
		if _, err := Sign(c, claimSignerFor(a.signingPrivateKey), [Lanes]Signer{possessionSignerFor(a.wireGuardPrivateKeys[0]), possessionSignerFor(a.wireGuardPrivateKeys[1])}); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

// TestWireGuardKeysMatchX25519 checks that the derived public key is the X25519 public key of the derived private key,
// and that signatures from ProveKey verify with that public key.
func TestWireGuardKeysMatchX25519(t *testing.T) {
	r := rand.NewChaCha8([32]byte{1})
	for range 50 {
		var seed [ed25519.SeedSize]byte
		r.Read(seed[:])
		key := ed25519.NewKeyFromSeed(seed[:])
		private, public := WireGuardKeys(key)
		want, err := ecdh.X25519().NewPrivateKey(private[:])
		if err != nil || !bytes.Equal(want.PublicKey().Bytes(), public[:]) {
			t.Fatalf("public key %x is not that of the private one (%v)", public, err)
		}
		if !public.verifyProof(seed[:], ProveKey(key, seed[:])) {
			t.Errorf("a valid proof by key %x does not verify", seed)
		}
		if public.verifyProof([]byte("other"), ProveKey(key, seed[:])) {
			t.Errorf("proof of another message by key %x verifies", seed)
		}
	}
	// Invalid curve points must fail verification without a panic.
	minusOne := new(big.Int).Sub(fieldPrime(), big.NewInt(1))
	for name, k := range map[string]Key{"zero": {}, "one": {1}, "minus one": encodeLittleEndian(minusOne), "prime": encodeLittleEndian(fieldPrime()), "ones": Key(bytes.Repeat([]byte{255}, 32))} {
		if k.verifyProof([]byte("m"), Signature{}) {
			t.Errorf("key %s verifies a zero proof", name)
		}
	}
}

// FuzzParse checks that the encoding is canonical: any claim that parses encodes to the same bytes.
//
//kith:network
func FuzzParse(f *testing.F) {
	a := newTestNode("a")
	single := a.claim(3)
	single.Keys[1], single.Endpoints = Key{}, nil
	f.Add(a.sign(a.claim(1)))
	f.Add(a.sign(single))
	f.Fuzz(func(t *testing.T, data []byte) {
		s, err := Parse(data)
		if err != nil {
			return
		}
		proofs := 0
		again, err := Sign(s.claim, func([]byte) Signature { return s.sig }, [Lanes]Signer{
			func([]byte) Signature { proofs++; return s.possessionProofs[0] }, func([]byte) Signature { proofs++; return s.possessionProofs[1] },
		})
		if err != nil || !bytes.Equal(again, data) {
			t.Errorf("%x re-encodes as %x (%v), want the same bytes", data, again, err)
		}
	})
}
