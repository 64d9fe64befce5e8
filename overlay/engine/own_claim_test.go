package engine

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/disk"
	"github.com/kithnet/kith/overlay/wireguard"
)

// newTestOwnClaim returns an OwnClaim, stored in dir, that advertises key and the given endpoint.
func newTestOwnClaim(t *testing.T, dir disk.Dir, key wireguard.PrivateKey, address string) *OwnClaim {
	t.Helper()
	signer, err := dir.LoadSigner()
	if err != nil {
		t.Fatal(err)
	}
	o := NewOwnClaim(slog.New(slog.DiscardHandler), "n1", dir, signer, func(k claim.Key) claim.Signer {
		if k != key.Public() {
			return nil
		}
		return key.Prove
	})
	if err := o.setEndpoint(key.Public(), address); err != nil {
		t.Fatal(err)
	}
	return o
}

func (o *OwnClaim) setEndpoint(key claim.Key, address string) error {
	return o.Update(func(c *claim.Claim) {
		c.UID, c.Keys[0] = "u1", key
		c.Endpoints = []netip.AddrPort{netip.MustParseAddrPort(address)}
	})
}

func newTestKey(t *testing.T) wireguard.PrivateKey {
	t.Helper()
	key, err := wireguard.NewPrivateKey()
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// TestEpochIncreasesOnlyWhenClaimChanges checks the epoch (sequence number) of this node's claim (signed key
// advertisement). A restart alone keeps the epoch. A change increases it, even after a disk loss or a backward clock
// step.
func TestEpochIncreasesOnlyWhenClaimChanges(t *testing.T) {
	dir, key := disk.Dir(t.TempDir()), newTestKey(t)
	first := newTestOwnClaim(t, dir, key, "192.0.2.1:51820")
	claim, signed := first.Current()
	again := newTestOwnClaim(t, dir, key, "192.0.2.1:51820")
	if _, same := again.Current(); !bytes.Equal(same, signed) {
		t.Error("got a new claim after a restart without changes, want the stored one")
	}
	again.now = func() time.Time { return time.Unix(1, 0) }
	if err := again.setEndpoint(key.Public(), "192.0.2.2:51820"); err != nil {
		t.Fatal(err)
	}
	moved, _ := again.Current()
	if moved.Epoch != claim.Epoch+1 {
		t.Errorf("got epoch %d after the clock went back, want %d plus one", moved.Epoch, claim.Epoch)
	}
	if err := os.Remove(filepath.Join(string(dir), "claim")); err != nil {
		t.Fatal(err)
	}
	lost := newTestOwnClaim(t, dir, key, "192.0.2.3:51820")
	lost.now = func() time.Time { return time.Now().Add(time.Hour) }
	if err := lost.setEndpoint(key.Public(), "192.0.2.4:51820"); err != nil {
		t.Fatal(err)
	}
	if after, _ := lost.Current(); after.Epoch <= moved.Epoch {
		t.Errorf("got epoch %d after a disk loss, want more than %d", after.Epoch, moved.Epoch)
	}
}

// TestUnsavedClaimIsNotAdvertised checks that if a new claim cannot be saved to disk, the old claim stays current and
// subscribers are not notified.
func TestUnsavedClaimIsNotAdvertised(t *testing.T) {
	dir, key := disk.Dir(t.TempDir()), newTestKey(t)
	s := newTestOwnClaim(t, dir, key, "192.0.2.1:51820")
	_, before := s.Current()
	changed := s.Changed()
	<-changed
	s.store = disk.Dir("/dev/null/no-folder")
	if err := s.setEndpoint(key.Public(), "192.0.2.2:51820"); err == nil {
		t.Error("Update succeeded although the claim could not be saved")
	}
	if _, after := s.Current(); !bytes.Equal(before, after) || len(changed) > 0 {
		t.Error("an unsaved claim became current or triggered Changed")
	}
	if err := s.setEndpoint(claim.Key{1}, "192.0.2.2:51820"); err == nil {
		t.Error("Update accepted a WireGuard key without its private key")
	}
}

// TestCorruptStoredClaimIsIgnored checks that an unreadable claim file is logged and ignored, and does not stop the
// agent.
func TestCorruptStoredClaimIsIgnored(t *testing.T) {
	dir, key := disk.Dir(t.TempDir()), newTestKey(t)
	newTestOwnClaim(t, dir, key, "192.0.2.1:51820")
	path := filepath.Join(string(dir), "claim")
	if err := os.Truncate(path, 100); err != nil {
		t.Fatal(err)
	}
	var log bytes.Buffer
	signer, err := dir.LoadSigner()
	s := NewOwnClaim(slog.New(slog.NewTextHandler(&log, nil)), "n1", dir, signer, nil)
	if err != nil || !strings.Contains(log.String(), path) {
		t.Errorf("got error %v and log %s, want no error and a warning that names the file", err, &log)
	}
	if _, signed := s.Current(); signed != nil {
		t.Error("got a claim from a truncated file, want none")
	}
}

// TestRejectedClaimsAreCountedButRarelyLogged checks that a flood of invalid claims causes only a few log lines, while
// every rejection is counted.
func TestRejectedClaimsAreCountedButRarelyLogged(t *testing.T) {
	dir, key := disk.Dir(t.TempDir()), newTestKey(t)
	s := newTestOwnClaim(t, dir, key, "192.0.2.1:51820")
	_, signed := s.Current()
	var log bytes.Buffer
	n := NewClaims(slog.New(slog.NewTextHandler(&log, nil)), 7946)
	node := overlay.Node{Name: "n1", UID: "u1", SigningKey: s.SigningKey().String(), Claim: base64.StdEncoding.EncodeToString(signed)}
	if claims := n.SetNodes([]overlay.Node{node}); len(claims) != 1 {
		t.Fatalf("got claims %v, want one", claims)
	}
	changed := n.Changed()
	<-changed
	tampered := bytes.Clone(signed)
	epoch := tampered[1:9]
	// raise the epoch, so that the claim looks new and its signature is checked
	binary.BigEndian.PutUint64(epoch, binary.BigEndian.Uint64(epoch)+1)
	for i := range 1000 {
		for _, name := range []string{"n1", fmt.Sprint("stranger", i)} {
			if n.Verify(claim.GossipClaim{Name: name, Address: netip.MustParseAddrPort("192.0.2.1:7946"), Record: tampered}) == nil {
				t.Fatal("Verify accepted a tampered claim")
			}
		}
		n.ReportAddressConflict("n1")
	}
	if lines := strings.Count(log.String(), "\n"); lines > 5 || !strings.Contains(log.String(), "member=n1 cause=bad-signature") {
		t.Errorf("got %d log lines, want at most 5 including the bad signature:\n%s", lines, &log)
	}
	var total uint64
	for _, r := range n.Rejected() {
		total += r.Count
	}
	if total != 3000 {
		t.Errorf("got %d rejections, want 3000: %v", total, n.Rejected())
	}
	if len(changed) != 0 {
		t.Error("Changed fired for rejected claims")
	}
	if err := s.setEndpoint(key.Public(), "192.0.2.9:51820"); err != nil {
		t.Fatal(err)
	}
	_, moved := s.Current()
	if err := n.Verify(claim.GossipClaim{Name: "n1", Address: netip.MustParseAddrPort("192.0.2.9:7946"), Record: moved}); err != nil && !strings.Contains(err.Error(), "rate limit") {
		t.Errorf("a valid claim was rejected after the flood: %v", err)
	}
}
