package compile

import (
	"strings"
	"testing"
)

// TestDenyLoggingCanBeToggled checks that Network.Reports adds and removes all log rules, including in chains that
// already exist.
func TestDenyLoggingCanBeToggled(t *testing.T) {
	in := clusterWithNodeLabels()
	in.Policies = tieredPolicies(t)
	with, without := Compile(in).String(), in
	without.Network.Reports = false
	want := Compile(without).String()
	if !strings.Contains(with, "log prefix") || strings.Contains(want, "log prefix") || strings.Contains(want, "_denied_") {
		t.Error("the rules do not report as they should")
	}
	c := CompilerOf(in)
	c.Ruleset()
	c.SetNetwork(without.Network)
	if got := c.Ruleset().String(); got != want {
		t.Error("a compiler that reported before leaves something behind")
	}
	c.SetNetwork(in.Network)
	if got := c.Ruleset().String(); got != with {
		t.Error("a compiler that did not report before does not report all")
	}
}
