package controller

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

func TestNodeIsNotReadyWhileItsFirewallCannotBeWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startTestNode(t, nil, nil)
		n.change(&n.InputChanged, func() { n.objects, n.writeErr = restrictingObjects(t), errors.New("out of memory") })
		if got := n.Failure(); !strings.Contains(got, "out of memory") {
			t.Errorf("got %q, want the write error", got)
		}
		if n.change(&n.InputChanged, func() { n.writeErr = nil }); n.Failure() != "" {
			t.Errorf("got %q after a successful write, want no failure", n.Failure())
		}
	})
}

func TestHiddenObjectsFailOnlyANodeThatHadAFirewall(t *testing.T) {
	for _, tt := range []struct{ hasTable, wasInUse, want bool }{{false, false, false}, {true, false, true}, {false, true, true}} {
		c := &Controller{current: state{hasTable: tt.hasTable}, Options: Options{
			ForbiddenError: func() error { return errors.New("forbidden") }, WasInUse: func() bool { return tt.wasInUse },
		}}
		if _, _, known := c.BootScript(); (c.Failure() != "") != tt.want || known == tt.want {
			t.Errorf("%+v: got the failure %q, and known boot rules: %t", tt, c.Failure(), known)
		}
	}
}

// TestFirewallFollowsOtherRulesOfTheSameGeneration covers a NodeFirewall that is edited after an etcd restore.
func TestFirewallFollowsOtherRulesOfTheSameGeneration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lost, current := firewalltest.NodeFirewall(t, "a", "ingress: [{ports: [{port: 10250}]}]"), firewalltest.NodeFirewall(t, "a", "ingress: [{ports: [{port: 80}]}]")
		current.UID, current.Generation = lost.UID, lost.Generation
		n := startTestNode(t, nil, []nodefirewall.NodeFirewall{lost})
		if n.change(&n.InputChanged, func() { n.objects = []nodefirewall.NodeFirewall{current} }); n.kubeletVerdict() != agentapi.CheckFailed {
			t.Errorf("got %q, want a denial", n.kubeletVerdict())
		}
	})
}
