package engine

import (
	"encoding/base64"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/disk"
)

func TestClaimRejectedEndsWithItsCause(t *testing.T) {
	for _, remedy := range []string{"accept the key", "delete the Node"} {
		claims := NewClaims(slog.New(slog.DiscardHandler), 7946)
		var own *OwnClaim
		var nodes []overlay.Node
		for installation := range 2 {
			own = newTestOwnClaim(t, disk.Dir(t.TempDir()), newTestKey(t), "192.0.2.1:51820")
			_, signed := own.Current()
			nodes = []overlay.Node{{Name: "n1", UID: "u1", SigningKey: own.SigningKey().String(), Claim: base64.StdEncoding.EncodeToString(signed)}}
			claims.SetNodes(nodes)
			err := claims.Verify(claim.GossipClaim{Name: "n1", Address: netip.MustParseAddrPort("192.0.2.1:7946"), Record: signed})
			if (err == nil) != (installation == 0) {
				t.Fatalf("installation %d: got %v, want only the first key to be trusted", installation, err)
			}
		}
		if claims.SetNodes(nodes); len(claims.Problems()) != 3 {
			t.Errorf("got %v, want the changed key, and rejections of the annotation and the signature", claims.Problems())
		}
		if remedy == "accept the key" {
			claims.SetAcceptedKeys(map[string]claim.Acceptance{"n1": {UID: "u1", Key: own.SigningKey()}})
		} else {
			nodes = nil
		}
		if claims.SetNodes(nodes); len(claims.Problems()) != 0 || len(claims.Rejected()) != 2 {
			t.Errorf("%s: got %v and the counters %v, want no problem and both counters", remedy, claims.Problems(), claims.Rejected())
		}
	}
}

func TestClaimRejectedEndsAnHourAfterTheLastRejection(t *testing.T) {
	own := newTestOwnClaim(t, disk.Dir(t.TempDir()), newTestKey(t), "192.0.2.1:51820")
	_, signed := own.Current()
	for name, received := range map[string]claim.GossipClaim{
		"wrong address":    {Name: "n1", Address: netip.MustParseAddrPort("192.0.2.2:7946"), Record: signed},
		"oversized record": {Name: "stranger", Record: make([]byte, 1000)},
	} {
		claims, now := NewClaims(slog.New(slog.DiscardHandler), 7946), time.Now()
		claims.now = func() time.Time { return now }
		claims.SetNodes([]overlay.Node{{Name: "n1", UID: "u1", SigningKey: own.SigningKey().String()}})
		for range 2 {
			if claims.Verify(received) == nil {
				t.Fatalf("%s: got no error, want a rejection", name)
			}
			if now = now.Add(59 * time.Minute); len(claims.Problems()) != 1 {
				t.Errorf("%s: got %v after 59 minutes, want one problem", name, claims.Problems())
			}
		}
		if now = now.Add(time.Minute); len(claims.Problems()) != 0 || len(claims.Rejected()) != 1 {
			t.Errorf("%s: got %v and the counters %v, want no problem and one counter", name, claims.Problems(), claims.Rejected())
		}
	}
}

func TestUnknownNodeIsSeenUntilItsNodeArrivesOrItFallsSilent(t *testing.T) {
	own := newTestOwnClaim(t, disk.Dir(t.TempDir()), newTestKey(t), "192.0.2.1:51820")
	_, signed := own.Current()
	received := claim.GossipClaim{Name: "n1", Address: netip.MustParseAddrPort("192.0.2.1:7946"), Record: signed}
	current := overlay.Node{Name: "n1", UID: "u1", SigningKey: own.SigningKey().String()}
	for name, known := range map[string][]overlay.Node{
		"new Node":                       nil,
		"Node that has registered again": {{Name: "n1", UID: "u0", SigningKey: current.SigningKey}},
	} {
		claims, now := NewClaims(slog.New(slog.DiscardHandler), 7946), time.Now()
		claims.now = func() time.Time { return now }
		for _, step := range []struct {
			after string
			do    func()
			want  bool
		}{
			{"the start", func() { claims.SetNodes(known) }, false},
			{"its gossip", func() { _ = claims.Verify(received) }, true},
			{"the same Nodes", func() { claims.SetNodes(known) }, true},
			{"a long silence", func() { now = now.Add(unknownNodeRetention) }, false},
			{"more gossip", func() { _ = claims.Verify(received) }, true},
			{"its Node", func() { claims.SetNodes([]overlay.Node{current}) }, false},
		} {
			if step.do(); claims.SeesUnknownNode() != step.want {
				t.Errorf("%s: got %t after %s, want %t", name, !step.want, step.after, step.want)
			}
		}
	}
}
