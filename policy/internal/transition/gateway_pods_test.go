package transition

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/kithnet/kith/policy/ruleset"
)

func TestPodMovesBetweenEgressGatewaysOnlyAcrossADrain(t *testing.T) {
	const first, second = ruleset.PrefixGatewayPods4 + "a", ruleset.PrefixGatewayPods4 + "b"
	element := func(set, ip string) []ruleset.ElementChange {
		return []ruleset.ElementChange{{Set: set, Key: ruleset.ExactKey(ruleset.AddrPart(netip.MustParseAddr(ip)))}}
	}
	leave, join := element(first, "10.244.1.5"), element(second, "10.244.1.5")
	for name, tt := range map[string]struct {
		updates []ruleset.Transaction
		want    bool
	}{
		"in one update":    {[]ruleset.Transaction{{DeleteElements: leave, AddElements: join}}, true},
		"in two updates":   {[]ruleset.Transaction{{AddElements: join}, {DeleteElements: leave}}, true},
		"other pods churn": {[]ruleset.Transaction{{AddElements: element(second, "10.244.1.6")}, {DeleteElements: leave}}, false},
	} {
		p := New(ruleset.Ruleset{Sets: map[string]*ruleset.Set{
			first:  {SetSpec: ruleset.SpecOf(first), Elements: map[ruleset.Key]ruleset.Value{leave[0].Key: {}}},
			second: {SetSpec: ruleset.SpecOf(second), Elements: map[ruleset.Key]ruleset.Value{}},
		}}, func(ruleset.Transaction) bool { return true })
		var steps []Step
		for _, tx := range tt.updates {
			steps = append(steps, p.Plan(tx)...)
		}
		if got := slices.ContainsFunc(steps, func(s Step) bool { return s.Drain }); got != tt.want {
			t.Errorf("%s: got a drain %t, want %t", name, got, tt.want)
		}
	}
}
