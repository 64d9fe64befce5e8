package kube

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
)

// TestOversizedRuleFailsClosedAndIsReported checks that a Deny rule over the size limit is replaced by one that denies
// all peers. The reported problem and the policy's Accepted status condition must both identify the rule and explain
// how to fix it. WithinSizeLimit must not modify the Change that it is called on.
func TestOversizedRuleFailsClosedAndIsReported(t *testing.T) {
	block := policy.Peer{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("192.0.2.0/24")}}
	rules := policy.Rules{
		{AllPeers: true, AllPorts: true, Action: policy.Pass},
		{Action: policy.Deny, Peers: []policy.Peer{block, block, block}, AllPorts: true},
		{Action: policy.Deny, Peers: []policy.Peer{block, block, block}, AllPorts: true},
	}
	p := policy.Policy{Tier: policy.Admin, Name: "large", Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: &rules}
	in := Change{Name: p.Key(), Put: &p, ClusterPolicy: &ClusterPolicyState{Name: "large", Generation: 1}}
	c := in.WithinSizeLimit(2)
	got := *c.Put.Egress
	if got[0].Action != policy.Pass || got[1].Action != policy.Deny || !got[1].AllPeers || !got[2].AllPeers {
		t.Errorf("got rules %+v, want Pass and two deny-all rules", got)
	}
	if rules[1].AllPeers || len(in.ClusterPolicy.Problems) > 0 {
		t.Error("Bounded modified its input")
	}
	if len(c.Problems) != 1 {
		t.Fatalf("got problems %v, want one", c.Problems)
	}
	for _, part := range []string{"cluster network policy large", "spec.egress[1]", "3 elements", "over the limit of 2", "denies all", "1 later rules", "policy.maxElements"} {
		if !strings.Contains(c.Problems[0].Error(), part) {
			t.Errorf("%q is not in %q", part, c.Problems[0])
		}
	}
	status := statusesWithLiveNodes([]ClusterPolicyState{*c.ClusterPolicy}, nil, time.Unix(0, 0))
	if cond := meta.FindStatusCondition(status[0].Conditions, conditionAccepted); cond == nil || cond.Status != "False" || !strings.Contains(cond.Message, "spec.egress[1]") {
		t.Errorf("got condition %v, want Accepted=False that names spec.egress[1]", cond)
	}
	if same := in.WithinSizeLimit(7); same.Put != in.Put || len(same.Problems) > 0 {
		t.Errorf("at the limit: got problems %v, want the change unmodified", same.Problems)
	}
	if gone := (Change{Name: p.Key()}).WithinSizeLimit(2); gone.Put != nil || len(gone.Problems) > 0 {
		t.Errorf("deletion: got problems %v, want the change unmodified", gone.Problems)
	}
}
