package agent

import (
	"testing"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/policy"
	policykube "github.com/kithnet/kith/policy/kube"
)

func TestAgentEnforcesAuditedPolicyWithoutTenantAudit(t *testing.T) {
	change := policykube.Change{Name: policy.Name{Namespace: "shop", Name: "web"}, Put: &policy.Policy{Tier: policy.NetworkPolicy, Mode: policy.Audit}}
	for _, want := range []bool{true, false} {
		var f tenantAuditFilter
		enforced := f.filterPolicy(config.Policy{IgnoreTenantAudit: want}, change).Put.Mode == policy.Enforce
		if reported := len(f.events()) == 1 && len(f.problems()) == 1; enforced != want || reported != want {
			t.Errorf("tenantAudit %t: got enforced %t and reported %t, want %t for both", !want, enforced, reported, want)
		}
	}
}
