//go:build kernel

package datapathtest

import (
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/internal/nfttest"
)

// TestPoliciesAreEnforcedInUserNamespace checks that policies are enforced and flows are recorded in a user namespace
// (rootless kind, LXC), where the kernel refuses forced socket buffer sizes and may reject rules that change headers.
func TestPoliciesAreEnforcedInUserNamespace(t *testing.T) {
	if !nfttest.InUserNamespace(t) {
		return
	}
	a := newObservedLab(t, []policy.Policy{isolatingPolicy("pod0", policy.Ingress)})
	t.Logf("unsupported: %v", openTable(t, kithtest.NewNamespace(t)).UnsupportedExprs())
	a.awaitMessage(a.flowRecords, "odd/pod3 → odd/pod1:80 TCP  allowed", func() {
		a.connects(a.newFlow(a.pods[3].endpoint, a.pods[1].endpoint, 0, identity.TCP, 80), longTimeout)
	})
	a.awaitDeniedRecord(func() {
		if a.connects(a.newFlow(a.pods[3].endpoint, a.pods[0].endpoint, 0, identity.TCP, 80), shortTimeout) {
			t.Fatal("the policy is not enforced")
		}
	})
}
