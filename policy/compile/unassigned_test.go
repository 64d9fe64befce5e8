package compile

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/ruleset"
)

func tableWithCIDRs(cidrs []netip.Prefix) ruleset.Ruleset {
	c := NewCompiler()
	c.SetNetwork(Network{Node: "n1", ReleasedCIDRs: cidrs})
	return c.Ruleset()
}

func TestUnassignedCIDRsAreTableCIDRsMinusNodeCIDRs(t *testing.T) {
	random := rand.New(rand.NewPCG(testscale.Seed(t, 1), 2))
	address := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{255, 255, 255, byte(i)}) }
	randomCIDRs := func() (out []netip.Prefix) {
		for range random.IntN(6) {
			out = append(out, netip.PrefixFrom(address(random.IntN(256)), 25+random.IntN(8)).Masked())
		}
		return out
	}
	covers := func(all []netip.Prefix, a netip.Addr) bool {
		return slices.ContainsFunc(all, func(p netip.Prefix) bool { return p.Contains(a) })
	}
	for range 200 {
		found, assigned := randomCIDRs(), randomCIDRs()
		got := Network{Nodes: []policy.Node{{PodCIDRs: assigned}}}.UnassignedCIDRs(tableWithCIDRs(found))
		for i := range 256 {
			if a := address(i); covers(got, a) != (covers(found, a) && !covers(assigned, a)) {
				t.Fatalf("%v without %v is %v, which is wrong for %s", found, assigned, got, a)
			}
		}
	}
}

func TestUnassignedCIDRsKeepFullRangeAndSkipMalformedElements(t *testing.T) {
	everything := kithtest.Prefixes("0.0.0.0/0", "::/0")
	if got := (Network{}).UnassignedCIDRs(tableWithCIDRs(everything)); !slices.Equal(got, everything) {
		t.Errorf("got %v, want %v", got, everything)
	}
	foreign := ruleset.Ruleset{Sets: map[string]*ruleset.Set{ruleset.SetCluster4: {Elements: map[ruleset.Key]ruleset.Value{
		{Low: "abcd"}: {}, {Low: "ab", High: "cd"}: {}, {Low: "dddd", High: "aaaa"}: {},
	}}}}
	if got := (Network{}).UnassignedCIDRs(foreign); len(got) > 0 {
		t.Errorf("got %v from elements that are not address ranges", got)
	}
}
