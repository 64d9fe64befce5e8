package whycmd

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/why"
)

func TestTableIsNotSaidToAcceptWhatKithDrops(t *testing.T) {
	for _, tt := range []struct {
		detail      string
		cause       agentapi.Cause
		wantAccepts bool
	}{
		{detail: "nftables chain inet fence FWD has policy drop", wantAccepts: true},
		{detail: "reworded", cause: agentapi.CauseDroppedByGuard},
		{detail: "Kith drops nothing, but another firewall does", wantAccepts: true},
	} {
		detail, wantAccepts := tt.detail, tt.wantAccepts
		checks := []agentapi.Check{{Kind: agentapi.CheckFirewall, Result: agentapi.CheckFailed, Cause: tt.cause, Detail: detail}}
		report := LocalReport{NodeTrace: agentapi.NodeTrace{Accepted: true, Checks: checks}}
		var local strings.Builder
		PrintLocal(&local, report)
		hop := Details(why.Hop{Verdict: why.Blocked, Notes: []string{detail}, Checks: checks, Kernel: &why.KernelVerdict{Passes: true}})
		for _, got := range []string{local.String(), strings.Join(hop, "\n")} {
			if !strings.Contains(got, detail) || strings.Contains(got, "accepts it") != wantAccepts {
				t.Errorf("got %q, want the check's text, and \"accepts it\": %t", got, wantAccepts)
			}
		}
	}
}

func TestFirstLineNamesFamiliesThatDiffer(t *testing.T) {
	result := func(family why.Family, v why.Verdict) why.Result {
		cause := map[why.Verdict]string{why.Blocked: "denied", why.Unclear: "no agent"}[v]
		return why.Result{
			Verdict: v, Cause: cause, Hops: []why.Hop{{Kind: why.HopDestination, Node: "n-1"}},
			Families: []why.FamilyResult{{Family: family, Verdict: v, Cause: cause}},
		}
	}
	for _, tt := range []struct {
		ipv4, ipv6 why.Verdict
		want       string
	}{
		{why.Passes, why.Passes, "✓ gets through"},
		{why.Blocked, why.Blocked, "✗ does not get through: denied"},
		{why.Passes, why.Blocked, "✓ gets through over IPv4, but does not get through over IPv6: denied"},
		{why.Passes, why.Unclear, "✓ gets through over IPv4, but could not be verified over IPv6: no agent"},
		{why.Blocked, why.Passes, "? gets through over IPv6, but does not get through over IPv4: denied"},
		{why.Blocked, why.Unclear, "? does not get through over IPv4: denied; it could not be verified over IPv6: no agent"},
	} {
		r := result(why.IPv4, tt.ipv4).WithOtherFamily(result(why.IPv6, tt.ipv6))
		if got := verdictSymbol(r.Verdict) + " " + Outcome(r); got != tt.want {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}
}
