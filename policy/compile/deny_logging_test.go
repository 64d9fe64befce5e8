package compile

import (
	"strings"
	"testing"
)

// TestDenyLoggingCanBeToggled checks that Network.LogDenials adds and removes all log rules, including in chains that
// already exist.
func TestDenyLoggingCanBeToggled(t *testing.T) {
	in := clusterWithNodeLabels()
	in.Policies = tieredPolicies(t)
	with, without := Compile(in).String(), in
	without.Network.LogDenials = false
	want := Compile(without).String()
	if !strings.Contains(with, "log prefix") || strings.Contains(want, "log prefix") || strings.Contains(want, "_denied_") {
		t.Error("want log rules if and only if Reports is set")
	}
	c := CompilerOf(in)
	c.Ruleset()
	c.SetNetwork(without.Network)
	if got := c.Ruleset().String(); got != want {
		t.Error("after Reports was turned off, the ruleset differs from one compiled without it")
	}
	c.SetNetwork(in.Network)
	if got := c.Ruleset().String(); got != with {
		t.Error("after Reports was turned on, the ruleset differs from one compiled with it")
	}
}
