//go:build kernel

package nft

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestFullDNSSetDoesNotBlockWritesToOtherSets checks that AddWithTimeout still writes the other domains' sets when one
// domain's set is full.
func TestFullDNSSetDoesNotBlockWritesToOtherSets(t *testing.T) {
	table := openTable(t, kithtest.NewNamespace(t))
	pod, rest := netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("203.0.113.7")
	full, others := compiletest.AnswerElement("full.example", pod, rest), []ruleset.ElementChange{}
	for i := range 20 { // use many sets, so that random map order almost surely writes some of them after the full set
		others = append(others, compiletest.AnswerElement(policy.Domain(fmt.Sprintf("x%d.example", i)), pod, rest))
	}
	want := ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}
	for _, e := range append(others, full) {
		spec := ruleset.SetSpec{Name: e.Set, Key: []ruleset.Type{ruleset.TypeIPv4Addr, ruleset.TypeIPv4Addr}, Dynamic: true}
		want.Sets[e.Set] = &ruleset.Set{SetSpec: spec}
	}
	// The kernel limits only the sets that a rule updates.
	update := ruleset.Update{Fields: []ruleset.Field{ruleset.IPSource, ruleset.IPDestination}, Set: full.Set}
	want.Chains["updates"] = &ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: "updates"}, Rules: []ruleset.Rule{{Exprs: exprList{update}}}}
	nfttest.Reconcile(t, table, want)
	countElements := func(e ruleset.ElementChange) int {
		lists, err := table.readSocket.dump(unix.NFT_MSG_GETSETELEM,
			stringAttribute(unix.NFTA_SET_ELEM_LIST_TABLE, ruleset.Table), stringAttribute(unix.NFTA_SET_ELEM_LIST_SET, e.Set))
		must(t, "list", err)
		// While the kernel resizes a set's hash table, a dump may return an element twice (lib/rhashtable.c).
		keys := map[string]bool{}
		for _, b := range lists {
			for _, held := range parseElements(want.Sets[e.Set].SetSpec, b) {
				keys[held.key.Low] = true
			}
		}
		return len(keys)
	}
	fill := map[ruleset.ElementChange]time.Duration{}
	for i := range ruleset.DynamicSetSize {
		fill[compiletest.AnswerElement("full.example", pod, netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}))] = time.Hour
	}
	must(t, "fill", table.SetWriter().AddWithTimeout(t.Context(), fill))
	must(t, "learn what is there", table.SetWriter().AddWithTimeout(t.Context(), fill))
	if n := countElements(full); n != ruleset.DynamicSetSize {
		t.Fatalf("the full set holds %d elements", n)
	}
	remaining, err := table.SetWriter().RemainingTimeouts(full.Set)
	must(t, "list lifetimes", err)
	for e, lifetime := range remaining {
		if lifetime > fill[e] || lifetime < time.Hour/2 {
			t.Fatalf("got a remaining lifetime of %v for %x, want almost %v", lifetime, e.Key.Low, fill[e])
		}
	}
	if len(remaining) < len(fill)/2 { // a dump can miss elements while the kernel resizes the hash table
		t.Errorf("got the lifetimes of %d elements, want about %d", len(remaining), len(fill))
	}
	all := map[ruleset.ElementChange]time.Duration{full: time.Hour}
	for _, e := range others {
		all[e] = time.Hour
	}
	err = table.SetWriter().AddWithTimeout(t.Context(), all)
	if !errors.Is(err, unix.ENFILE) || !strings.Contains(err.Error(), full.Set) || strings.Contains(err.Error(), others[0].Set) {
		t.Errorf("got %v, want ENFILE for the full set only", err)
	}
	for _, e := range others {
		if n := countElements(e); n != 1 {
			t.Errorf("set %s holds %d elements, want 1", e.Set, n)
		}
	}
}
