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
		trial := firewalltest.NodeFirewall(t, "trial", valid)
		trial.InTrial, trial.Window.Until = true, time.Now().Add(time.Minute)
		for _, tt := range []struct {
			object nodefirewall.NodeFirewall
			want   string
		}{
			{trial, ""},
			{firewalltest.NodeFirewall(t, "unconfirmed", valid), "error ManagementUnconfirmed"},
			{firewalltest.NodeFirewall(t, "invalid", invalid), "error NodeFirewallInvalid"},
			{firewalltest.NodeFirewall(t, "audited", invalid, "mode=audit"), "warning NodeFirewallInvalid"},
			{firewalltest.NodeFirewall(t, "fails-closed", "ingress: [{from: [10.0.0.1/8]}]"), "warning NodeFirewallInvalid"},
		} {
			got := ""
			for _, p := range startTestNode(t, nil, []nodefirewall.NodeFirewall{tt.object}).Problems() {
				got += string(p.Severity) + " " + string(p.Code)
			}
			if got != tt.want {
				t.Errorf("%s: got %q, want %q", tt.object.Name, got, tt.want)
			}
		}
	})
}
