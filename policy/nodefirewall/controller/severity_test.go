package controller

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

func TestRequestedButAbsentRestrictionIsAnErrorOutsideTrials(t *testing.T) {
	const valid, invalid = "management: {from: [10.0.0.0/8]}", "management: {from: [10.0.0.1/8]}"
	synctest.Test(t, func(t *testing.T) {
		trial := firewalltest.Object(t, "trial", valid)
		trial.InTrial, trial.Window.Until = true, time.Now().Add(time.Minute)
		for _, tt := range []struct {
			object nodefirewall.Object
			want   string
		}{
			{trial, ""},
			{firewalltest.Object(t, "unconfirmed", valid), "error ManagementUnconfirmed"},
			{firewalltest.Object(t, "invalid", invalid), "error NodeFirewallInvalid"},
			{firewalltest.Object(t, "audited", invalid, "mode=audit"), "warning NodeFirewallInvalid"},
			{firewalltest.Object(t, "fails-closed", "ingress: [{from: [10.0.0.1/8]}]"), "warning NodeFirewallInvalid"},
		} {
			got := ""
			for _, p := range startTestNode(t, nil, []nodefirewall.Object{tt.object}).Diagnostics() {
				got += string(p.Severity) + " " + string(p.Code)
			}
			if got != tt.want {
				t.Errorf("%s: got %q, want %q", tt.object.Name, got, tt.want)
			}
		}
	})
}
