package compile

import (
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/ruleset"
)

// TestOmitRemovesOnlyOptionalRules: the rules stay out when the network changes, and no rule that decides can be omitted.
func TestOmitRemovesOnlyOptionalRules(t *testing.T) {
	c := CompilerOf(coffee())
	want := slices.DeleteFunc(strings.Split(c.Ruleset().String(), "\n"), func(line string) bool {
		return strings.Contains(line, "frag-off set") || strings.Contains(line, "maxseg size set")
	})
	c.Omit([]ruleset.Expr{ruleset.KeepWhole{}, ruleset.ClampMSS{}, ruleset.Counter{}})
	c.SetNetwork(Network{})
	c.Commit()
	c.SetNetwork(coffee().Network)
	if got := c.Ruleset().String(); got != strings.Join(want, "\n") {
		t.Errorf("unexpected ruleset:\n%s", got)
	}
}
