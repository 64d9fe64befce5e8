package trace

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy/why"
)

func TestTableIsNotSaidToAcceptWhatKithDrops(t *testing.T) {
	for _, tt := range []struct {
		detail                    string
		cause                     agentapi.Cause
		currentAgent, wantAccepts bool
	}{
		{detail: "Kith drops traffic from outside the cluster to pod IPs"},
		{detail: "nftables chain inet fence FWD has policy drop", wantAccepts: true},
		{detail: "reworded", cause: agentapi.CauseDroppedByGuard, currentAgent: true},
		{detail: "Kith drops nothing, but another firewall does", currentAgent: true, wantAccepts: true},
	} {
		detail, wantAccepts := tt.detail, tt.wantAccepts
		checks := []agentapi.Check{{Kind: agentapi.CheckFirewall, Result: agentapi.CheckFailed, Cause: tt.cause, Detail: detail}}
		report := LocalReport{Passage: agentapi.Passage{Passes: true, Checks: checks}, Report: &agentapi.Report{HasCauses: tt.currentAgent}}
		report.addMissingCauses()
		var local strings.Builder
		PrintLocal(&local, report)
		hop := Details(why.Station{Verdict: why.Stops, Notes: []string{detail}, Checks: checks, Kernel: &why.Kernel{Passes: true}})
		for _, got := range []string{local.String(), strings.Join(hop, "\n")} {
			if !strings.Contains(got, detail) || strings.Contains(got, "accepts it") != wantAccepts {
				t.Errorf("got %q, want the check's text, and \"accepts it\": %t", got, wantAccepts)
			}
		}
	}
}
