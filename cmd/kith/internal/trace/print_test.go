package trace

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy/why"
)

func TestTableIsNotSaidToAcceptWhatKithDrops(t *testing.T) {
	for detail, wantAccepts := range map[string]bool{
		"Kith drops traffic from outside the cluster to pod IPs: use a Service or a hostPort, or add the source to nonMasqueradeCIDRs": false,
		"nftables chain inet fence FWD has policy drop, and no rule accepts the connection":                                            true,
	} {
		checks := []agentapi.Check{{Kind: agentapi.CheckFirewall, Result: agentapi.CheckFailed, Detail: detail}}
		var local strings.Builder
		PrintLocal(&local, LocalReport{Passage: agentapi.Passage{Passes: true, Checks: checks}})
		hop := Details(why.Station{Verdict: why.Stops, Notes: []string{detail}, Checks: checks, Kernel: &why.Kernel{Passes: true}})
		for _, got := range []string{local.String(), strings.Join(hop, "\n")} {
			if !strings.Contains(got, detail) || strings.Contains(got, "accepts it") != wantAccepts {
				t.Errorf("got %q, want the check's text, and \"accepts it\": %t", got, wantAccepts)
			}
		}
	}
}
