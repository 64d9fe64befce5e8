package policy

import (
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
)

// TestAuditModeRequiresExactAnnotationValue checks that a policy with an unrecognized mode is enforced, and that a
// Namespace's mode does not apply to ClusterNetworkPolicies.
func TestAuditModeRequiresExactAnnotationValue(t *testing.T) {
	for _, tt := range []struct {
		policy    string // value of the policy's mode annotation, or "-" if it has none
		namespace string
		tier      Tier
		audit     bool
	}{
		{"-", "", NetworkPolicy, false}, {"-", "audit", NetworkPolicy, true}, {"-", "Audit", NetworkPolicy, false}, {"-", "enforce", NetworkPolicy, false},
		{"audit", "", NetworkPolicy, true}, {"audit", "enforce", NetworkPolicy, true}, {"enforce", "audit", NetworkPolicy, false},
		{"", "audit", NetworkPolicy, false}, {"audti", "audit", NetworkPolicy, false}, {"audit ", "", NetworkPolicy, false},
		{"audit", "", Admin, true}, {"audit", "", Baseline, true}, {"-", "audit", Admin, false}, {"-", "audit", Baseline, false}, {"dry-run", "", Admin, false},
	} {
		p := Policy{Tier: tt.tier}
		if tt.policy != "-" {
			p.Mode, _ = ParseMode(tt.policy)
		}
		if got := p.InAudit(tt.namespace); got != tt.audit {
			t.Errorf("%+v: InAudit = %t, want %t", tt, got, tt.audit)
		}
	}
}

// TestAuditReportsDenialWithoutEnforcing checks that an audited policy does not block a flow, and that Audit reports
// the denial only for the direction that the policy covers.
func TestAuditReportsDenialWithoutEnforcing(t *testing.T) {
	c := Cluster{
		Namespaces: []identity.Namespace{{Name: "a"}, {Name: "b", Mode: "audit"}},
		Pods:       []identity.Pod{{Namespace: "a", Name: "web", Addresses: kithtest.Addrs("10.0.0.1")}, {Namespace: "b", Name: "db", Addresses: kithtest.Addrs("10.0.0.2")}},
		Policies: []Policy{
			{Namespace: "a", Name: "deny", Subject: labels.Everything(), Ingress: &Rules{}},
			{Namespace: "b", Name: "deny", Subject: labels.Everything(), Ingress: &Rules{}},
		},
	}.SeparateUnenforced(time.Time{})
	to := func(i int) Flow {
		return Flow{Source: c.Pods[1-i].Addresses[0], Destination: c.Pods[i].Addresses[0], Protocol: identity.TCP, Port: 80}
	}
	audited, enforced := Decide(c, to(1)), Decide(c, to(0))
	if !audited.Allowed || enforced.Allowed {
		t.Errorf("got %+v for the audited namespace and %+v for the enforced one, want allowed and denied", audited, enforced)
	}
	if would, differs := c.DecideAsIfEnforced(to(1), audited.Ingress); !differs || would.Allowed || would.Direction != Ingress {
		t.Errorf("Audit = %+v, %t, want an ingress denial that differs", would, differs)
	}
	for name, same := range map[string]Decision{"other direction": audited.Egress, "enforced policy": enforced.Ingress} {
		f := to(1)
		if !same.Allowed {
			f = to(0)
		}
		if would, differs := c.DecideAsIfEnforced(f, same); differs {
			t.Errorf("%s: Audit = %+v, want no difference", name, would)
		}
	}
}
