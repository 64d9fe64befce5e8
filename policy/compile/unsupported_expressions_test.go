package compile

import (
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/ruleset"
)

// TestOnlyOptionalRulesCanBeOmitted checks that OmitUnsupported never removes rules that affect verdicts, and that
// omitted rules stay out when the network changes.
func TestOnlyOptionalRulesCanBeOmitted(t *testing.T) {
	c := CompilerOf(coffeeCluster())
	want := slices.DeleteFunc(strings.Split(c.Ruleset().String(), "\n"), func(line string) bool {
		return strings.Contains(line, "frag-off set") || strings.Contains(line, "maxseg size set") || strings.Contains(line, "fib daddr")
	})
	c.OmitUnsupported([]ruleset.Expr{ruleset.SetDontFragment{}, ruleset.ClampMSS{}, ruleset.Unroutable{}, ruleset.Counter{}})
	c.SetNetwork(Network{})
	c.Commit()
	c.SetNetwork(coffeeCluster().Network)
	if got := c.Ruleset().String(); got != strings.Join(want, "\n") {
		t.Errorf("unexpected ruleset:\n%s", got)
	}
}
