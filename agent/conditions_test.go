package agent

import (
	"errors"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	policykube "github.com/kithnet/kith/policy/kube"
)

// TestDigestChangesOnlyAfterSuccessfulWrite checks that the digest of the applied policies changes after the kernel
// write, not before it, and not if the write fails.
func TestDigestChangesOnlyAfterSuccessfulWrite(t *testing.T) {
	table := &fakeTable{}
	a := newTestAgent()
	a.startEnforcer(t, table)
	await := func(change func(*compile.Compiler)) {
		t.Helper()
		if err := a.policy.enforcer.Await(t.Context(), change, func(*compile.Compiler) bool { return true }); err != nil {
			t.Fatal(err)
		}
	}
	one := policykube.ClusterPolicyState{Name: "one", UID: "1", Generation: 1}
	a.policy.enforcer.Update(putIsolatedPod)
	a.policy.onPolicyChanges([]policykube.Change{{Name: policy.Name{Namespace: "shop", Name: "one"}, Put: &policy.Policy{Namespace: "shop", Name: "one"}}})
	if got := a.policy.appliedPolicies.Digest(); got != "" {
		t.Errorf("before the initial sync: got digest %s, want none", got)
	}
	a.policy.enforcer.MarkSynced()
	await(func(*compile.Compiler) {})
	none := policykube.Digest(nil)
	if got := a.policy.appliedPolicies.Digest(); got != none {
		t.Errorf("without policies: got digest %s, want that of an empty list", got)
	}
	table.setApplyError(errors.New("no memory"))
	p := policy.Policy{Name: "one", Tier: policy.Admin, Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: &policy.Rules{{Action: policy.Deny, AllPeers: true, AllPorts: true}}}
	a.policy.onPolicyChanges([]policykube.Change{{Name: p.Key(), Put: &p, ClusterPolicy: &one}})
	for a.policy.enforcer.Status().Apply.Error == "" {
		time.Sleep(time.Millisecond)
	}
	if got := a.policy.appliedPolicies.Digest(); got != none || len(a.policy.appliedPolicies.List()) != 1 {
		t.Errorf("after a failed write: got digest %s and policies %v, want the old digest and one policy", got, a.policy.appliedPolicies.List())
	}
	table.setApplyError(nil)
	await(func(*compile.Compiler) {})
	if got := a.policy.appliedPolicies.Digest(); got != policykube.Digest([]policykube.ClusterPolicyState{one}) {
		t.Errorf("after a successful write: got digest %s, want that of the new policy", got)
	}
	a.policy.onPolicyChanges([]policykube.Change{{Name: p.Key()}})
	await(func(*compile.Compiler) {})
	if got := a.policy.appliedPolicies.Digest(); got != none {
		t.Errorf("after the deletion: got digest %s, want that of an empty list", got)
	}
}
