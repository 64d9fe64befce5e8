package compile

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestNewPathMTUsReplaceEarlierOnes checks that the ruleset depends only on the last call of SetConfirmedMTUs, which
// sets the confirmed path MTUs, and that repeating the call writes nothing.
func TestNewPathMTUsReplaceEarlierOnes(t *testing.T) {
	random := rand.New(rand.NewPCG(testscale.Seed(t, 1), 2))
	addrs := mustAddrs("172.18.0.3", "172.18.0.4", "2001:db8::3", "2001:db8::4")
	c := CompilerOf(coffeeCluster())
	have := c.Ruleset()
	c.Commit()
	for range 200 {
		var all []ruleset.ConfirmedMTU
		for range random.IntN(5) {
			all = append(all, ruleset.ConfirmedMTU{Address: addrs[random.IntN(len(addrs))], Size: []uint16{1280, 1400, 1500}[random.IntN(3)]})
		}
		c.SetConfirmedMTUs(all)
		tx := c.Commit()
		fresh := CompilerOf(coffeeCluster())
		fresh.SetConfirmedMTUs(all)
		want := fresh.Ruleset()
		if got := ruleset.Diff(c.Ruleset(), want); !got.Empty() {
			t.Fatalf("SetProved(%v): the ruleset differs from that of a new compiler:\n%s", all, got)
		}
		if tx.Empty() != ruleset.Diff(have, want).Empty() {
			t.Fatalf("SetProved(%v): want a transaction exactly if the ruleset changed, got\n%s", all, tx)
		}
		have = want
		c.SetConfirmedMTUs(all)
		if again := c.Commit(); !again.Empty() {
			t.Fatalf("repeating SetProved(%v): want no transaction, got\n%s", all, again)
		}
	}
}

// TestSmallerPathMTUWinsWhenNodesShareAnIP checks that the smaller MTU is used if two nodes are behind one IP.
func TestSmallerPathMTUWinsWhenNodesShareAnIP(t *testing.T) {
	shared := netip.MustParseAddr("172.18.0.3")
	for _, all := range [][]ruleset.ConfirmedMTU{{{Address: shared, Size: 1500}, {Address: shared, Size: 1400}}, {{Address: shared, Size: 1400}, {Address: shared, Size: 1500}}} {
		c := CompilerOf(coffeeCluster())
		c.SetConfirmedMTUs(all)
		text := c.Ruleset().String()
		if !slices.Equal(c.Ruleset().ConfirmedMTUs(), []ruleset.ConfirmedMTU{{Address: shared, Size: 1400}}) || strings.Contains(text, "1500") {
			t.Errorf("SetProved(%v): want only the MTU 1400, got\n%s", all, text)
		}
	}
}

// TestPathMTUsAreReadFromLegacyVerdictMap checks that an upgrade keeps the path MTUs that an earlier table layout
// stored in a verdict map.
func TestPathMTUsAreReadFromLegacyVerdictMap(t *testing.T) {
	want := ruleset.ConfirmedMTU{Address: netip.MustParseAddr("172.18.0.3"), Size: 1400}
	found := ruleset.Ruleset{Sets: map[string]*ruleset.Set{"proved4": {Elements: map[ruleset.Key]ruleset.Value{
		ruleset.ExactKey(ruleset.AddrPart(want.Address)): {Verdict: ruleset.Verdict{Kind: ruleset.Jump, Chain: "proved4_1400"}},
	}}}}
	if got := found.ConfirmedMTUs(); !slices.Equal(got, []ruleset.ConfirmedMTU{want}) {
		t.Errorf("got %v, want %v", got, want)
	}
}
