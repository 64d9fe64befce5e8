package engine

import (
	"encoding/base64"
	"log/slog"
	"net/netip"
	"testing"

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
			own = newTestOwnClaim(t, disk.Folder(t.TempDir()), newTestKey(t), "192.0.2.1:51820")
			_, signed := own.Current()
			nodes = []overlay.Node{{Name: "n1", UID: "u1", SigningKey: own.SigningKey().String(), Claim: base64.StdEncoding.EncodeToString(signed)}}
			claims.SetNodes(nodes)
			err := claims.Verify(claim.Heard{Name: "n1", Address: netip.MustParseAddrPort("192.0.2.1:7946"), Record: signed})
			if (err == nil) != (installation == 0) {
				t.Fatalf("installation %d: got %v, want only the first key to be trusted", installation, err)
			}
		}
		if claims.SetNodes(nodes); len(claims.Diagnostics()) != 3 {
			t.Errorf("got %v, want the changed key, and rejections of the annotation and the signature", claims.Diagnostics())
		}
		if remedy == "accept the key" {
			claims.Accept(map[string]claim.Acceptance{"n1": {UID: "u1", Key: own.SigningKey()}})
		} else {
			nodes = nil
		}
		if claims.SetNodes(nodes); len(claims.Diagnostics()) != 0 || len(claims.Rejected()) != 2 {
			t.Errorf("%s: got %v and the counters %v, want no problem and both counters", remedy, claims.Diagnostics(), claims.Rejected())
		}
	}
}
