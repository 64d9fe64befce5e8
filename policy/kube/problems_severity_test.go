package kube

import (
	"testing"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
)

func TestOnlyAnInvalidEnforcedClusterPolicyIsAnError(t *testing.T) {
	for p, want := range map[*policy.Policy]agentapi.Severity{
		{Name: "enforced", Tier: policy.Admin}:                    agentapi.SeverityError,
		{Name: "audited", Tier: policy.Admin, Mode: policy.Audit}: agentapi.SeverityWarning,
		{Name: "tenant", Namespace: "shop"}:                       agentapi.SeverityWarning,
	} {
		var all ProblemTracker
		all.Replace(Change{Name: p.Key(), Put: p, Problems: []Problem{{Policy: p.Key(), Field: "spec"}}})
		if got := all.Problems(); len(got) != 1 || got[0].Severity != want {
			t.Errorf("%s: got %#v, want one %s", p.Name, got, want)
		}
	}
}
