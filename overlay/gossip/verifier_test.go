package gossip

import (
	"crypto/ed25519"
	"encoding/base64"
	"net/netip"
	"sync"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// testSigner is a node with the private keys to sign its claims (key advertisements).
type testSigner struct {
	name                     string
	signingKey, wireGuardKey ed25519.PrivateKey
}

func newTestSigner(name string) testSigner {
	private := func(purpose string) ed25519.PrivateKey {
		seed := make([]byte, ed25519.SeedSize)
		copy(seed, purpose+name)
		return ed25519.NewKeyFromSeed(seed)
	}
	return testSigner{name: name, signingKey: private("sign "), wireGuardKey: private("lane ")}
}

// claim returns a valid, unsigned claim for the node, with the given epoch (sequence number) and endpoint IP.
func (s testSigner) claim(epoch uint64, addr string) claim.Claim {
	_, public := claim.WireGuardKeys(s.wireGuardKey)
	return claim.Claim{
		Node: s.name, UID: "uid-" + s.name, Epoch: epoch, Keys: [claim.Lanes]claim.Key{public},
		Endpoints: []netip.AddrPort{netip.AddrPortFrom(netip.MustParseAddr(addr), 51820)},
	}
}

func (s testSigner) signedRecord(epoch uint64, addr string) []byte {
	return s.signClaim(s.claim(epoch, addr))
}

func (s testSigner) signClaim(c claim.Claim) []byte {
	b, err := claim.Sign(c,
		func(m []byte) claim.Signature { return claim.Signature(ed25519.Sign(s.signingKey, m)) },
		[claim.Lanes]claim.Signer{func(m []byte) claim.Signature { return claim.ProveKey(s.wireGuardKey, m) }})
	if err != nil {
		panic(err)
	}
	return b
}

func (s testSigner) node() overlay.Node {
	return overlay.Node{
		Name: s.name, UID: "uid-" + s.name,
		SigningKey: base64.StdEncoding.EncodeToString(s.signingKey.Public().(ed25519.PublicKey)),
	}
}

// testVerifier is a Verifier backed by a claim.Store that knows the signing keys of some nodes.
type testVerifier struct {
	mu    sync.Mutex
	store *claim.Store
}

func newTestVerifier(names ...string) *testVerifier {
	b := &testVerifier{store: claim.NewStore(testPort)}
	var nodes []overlay.Node
	for _, name := range names {
		nodes = append(nodes, newTestSigner(name).node())
	}
	b.store.SetNodes(overlay.ClaimNodes(nodes))
	return b
}

func (v *testVerifier) Verify(h claim.GossipClaim) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.store.Verify(h, time.Now())
}

func (v *testVerifier) ReportAddressConflict(name string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.store.Reject(claim.Rejection{Node: name, Cause: claim.AddressConflict})
}

func (v *testVerifier) storedClaimEpoch(name string) uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, c := range v.store.Claims() {
		if c.Node == name {
			return c.Epoch
		}
	}
	return 0
}

func (v *testVerifier) rejectedCount(name string, cause claim.Cause) uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, r := range v.store.Rejected() {
		if r.Node == name && r.Cause == cause {
			return r.Count
		}
	}
	return 0
}

func encodeBase64(b []byte) string { return base64.StdEncoding.EncodeToString(b) }
