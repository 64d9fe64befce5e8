//go:build e2e

package gossip

import (
	"crypto/ed25519"
	"encoding/json"
	"net/netip"
	"os"
	"testing"

	"github.com/hashicorp/memberlist"

	"github.com/kithnet/kith/overlay/claim"
)

// attackPlan is the input that the end-to-end test passes as JSON in KITH_LIAR.
type attackPlan struct {
	Targets     []netip.AddrPort // gossip addresses of the members to send forged records to
	GossipKey   []byte
	Signing     []byte // seed of the malicious member's signing key
	Lanes       [claim.Lanes][]byte
	Own, Victim struct {
		Name, UID string
		Address   netip.Addr
		Claim     []byte
	}
	Flood int
}

// TestMaliciousMemberSendsForgedRecordsToCluster is a helper that an end-to-end test runs on a node of a real cluster.
// It acts as a malicious gossip member with valid credentials, and sends every kind of forged record (signed key
// advertisement).
func TestMaliciousMemberSendsForgedRecordsToCluster(t *testing.T) {
	var job attackPlan
	if err := json.Unmarshal([]byte(os.Getenv("KITH_LIAR")), &job); err != nil {
		t.Fatalf("KITH_LIAR: %v", err)
	}
	tampered := job.signClaim(job.claim(1<<40, job.wireGuardKeys()))
	tampered[len(tampered)-1] ^= 1
	stolen := job.wireGuardKeys()
	if signed, err := claim.Parse(job.Victim.Claim); err != nil || signed.Epoch() == 0 {
		t.Fatalf("the victim's claim: %v", err)
	}
	// In an encoded claim, the first 32-byte key follows 17 bytes: version (1), epoch (8), generation (4) and settled
	// generation (4).
	stolen[0] = claim.Key(job.Victim.Claim[17:49])
	victim, own := job.Victim, job.Own
	for _, forged := range []struct {
		name    string
		address netip.Addr
		record  []byte
	}{
		// the attacker's claim under the victim's name
		{victim.Name, own.Address, job.signClaim(job.claim(1<<40, job.wireGuardKeys()))},
		// the victim's claim at the attacker's address
		{victim.Name, own.Address, victim.Claim},
		// the victim's claim under the attacker's name
		{own.Name, own.Address, victim.Claim},
		// a claim with the victim's WireGuard key
		{own.Name, own.Address, job.signClaim(job.claim(1<<40, stolen))},
		// a claim with an outdated sequence number (epoch)
		{own.Name, own.Address, job.signClaim(job.claim(1, job.wireGuardKeys()))},
		{own.Name, own.Address, tampered},
		{own.Name, own.Address, []byte("nonsense")},
		{"nobody", own.Address, victim.Claim},
	} {
		job.joinAs(t, forged.name, forged.address, forged.record)
	}
	job.floodTargets(t, tampered)
}

func (p attackPlan) wireGuardKeys() (keys [claim.Lanes]claim.Key) {
	for lane, seed := range p.Lanes {
		_, keys[lane] = claim.WireGuardKeys(ed25519.NewKeyFromSeed(seed))
	}
	return keys
}

func (p attackPlan) claim(epoch uint64, keys [claim.Lanes]claim.Key) claim.Claim {
	return claim.Claim{
		Node: p.Own.Name, UID: p.Own.UID, Epoch: epoch, Keys: keys,
		Endpoints: []netip.AddrPort{netip.AddrPortFrom(p.Own.Address, 51820)},
	}
}

func (p attackPlan) signClaim(c claim.Claim) []byte {
	var lanes [claim.Lanes]claim.Signer
	for lane, seed := range p.Lanes {
		lanes[lane] = func(m []byte) claim.Signature { return claim.ProveKey(ed25519.NewKeyFromSeed(seed), m) }
	}
	signing := ed25519.NewKeyFromSeed(p.Signing)
	b, err := claim.Sign(c, func(m []byte) claim.Signature { return claim.Signature(ed25519.Sign(signing, m)) }, lanes)
	if err != nil {
		panic(err)
	}
	return b
}

// joinAs joins every target with the given name, advertised address and record.
func (p attackPlan) joinAs(t *testing.T, name string, address netip.Addr, record []byte) {
	t.Helper()
	config := memberlist.DefaultLANConfig()
	config.Name = name
	config.BindAddr = "0.0.0.0"
	config.BindPort = 0
	config.AdvertiseAddr, config.AdvertisePort = address.String(), int(p.Targets[0].Port())
	config.SecretKey = p.GossipKey
	config.LogOutput = discardWriter{}
	config.EnableCompression = false
	config.Delegate = &delegate{meta: record}
	l, err := memberlist.Create(config)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Shutdown()
	for _, target := range p.Targets {
		if _, err := l.Join([]string{target.String()}); err != nil {
			t.Errorf("join %s as %s: %v", target, name, err)
		}
	}
}

// floodTargets sends p.Flood copies of an alive message with the attacker's name and the given record to every target.
func (p attackPlan) floodTargets(t *testing.T, record []byte) {
	t.Helper()
	message := encryptPacket(t, p.GossipKey, encodeAliveMessage(p.Own.Name, p.Own.Address, p.Targets[0].Port(), record))
	for _, target := range p.Targets {
		sendFlood(t, netip.AddrPort{}, target, func() []byte { return message }, p.Flood)
	}
}
