package agentapi

import (
	"encoding/json"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kithnet/kith/internal/kithtest"
)

// TestReportJSONIsStable compares the JSON form of a Report with a golden file, because scripts and other versions of
// the CLI depend on it.
func TestReportJSONIsStable(t *testing.T) {
	at := time.Date(2026, 3, 4, 5, 6, 7, 0, time.UTC)
	report := Report{
		Node: "n1", Version: "v1", Started: at, Ready: false, Reasons: []string{"waits for policies"}, Problems: []string{"p"},
		Diagnostics:    []Problem{{Code: "C", Severity: SeverityError, Object: "node n2", Detail: "d", Effect: "E.", Remedy: "R."}},
		Claim:          Claim{SigningKey: "s1=", Epoch: 9},
		Gossip:         Gossip{Keys: []string{"f1"}, Undecryptable: 10},
		RejectedClaims: []RejectedClaim{{Node: "n2", Cause: "bad-signature", Count: 11}},
		Device:         Device{Name: "kith0", Kind: "kernel", MTU: 1420, Port: 51820, PublicKey: "k1="},
		Members:        []Member{{Node: "n1", Address: netip.MustParseAddr("192.0.2.1"), State: Alive}},
		Peers: []Peer{{Node: "n2", PublicKey: "k2=", Endpoint: netip.MustParseAddrPort("[2001:db8::2]:51820"),
			AllowedIPs: []netip.Prefix{netip.MustParsePrefix("10.244.2.0/24")}, LastHandshake: at, RxBytes: 1, TxBytes: 2,
			Lanes: []ByteCounts{{RxBytes: 1}, {TxBytes: 2}}}},
		TunnelPaths: []TunnelPath{{Node: "n2", RoundTrip: time.Millisecond, Loss: 0.25, MTU: 1296},
			{Node: "n3", SilentSince: at, PeerRecreated: at, Loss: 1}},
		Identities: 3, Policies: 4, Subjects: 5, Attachments: 6, SetElements: 12,
		Apply:      ApplyStats{At: at, Duration: time.Millisecond, Writes: 7, Transactions: 8, Error: "e"},
		GuardDrops: []DropCount{{Cause: "leaves-in-clear", Count: 13}},
	}
	got, err := json.MarshalIndent(report, "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	got = append(got, '\n')
	kithtest.Golden(t, "testdata/report.json", string(got))
	var back Report
	if err := json.Unmarshal(got, &back); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(report, back, cmpopts.EquateComparable(netip.Addr{}, netip.AddrPort{}, netip.Prefix{})); diff != "" {
		t.Errorf("read back (-want +got):\n%s", diff)
	}
}
