package sim

import (
	"math"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// TestPodStartsClosingInPlace deletes a pod that a local policy matches as a peer. That changes its entry chains and
// its identity at once, which must neither mix verdicts nor copy the identity maps.
func TestPodStartsClosingInPlace(t *testing.T) {
	for name, rules := range map[string]policy.Rules{
		"allowed": {podRule(policy.Accept, "", "app=a"), {Action: policy.Deny, AllPeers: true, AllPorts: true}},
		"denied":  {podRule(policy.Deny, "", "app=a")},
		"passed": {
			podRule(policy.Pass, "", "app=a"),
			{Action: policy.Accept, AllPorts: true, Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix("10.244.0.0/16")}}}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			admin, isolating := adminPolicy("admin", "", rules...), serverPolicy("isolate")
			admin.Egress, isolating.Egress = admin.Ingress, isolating.Ingress
			cluster := clusterState{localApp: "a", policies: policyList(admin, isolating)}.cluster()
			run := newRollout(cluster, math.MaxInt)
			run.compiler.SetClosingPeriod(time.Minute)
			if err := run.update(cluster); err != nil {
				t.Fatal(err)
			}
			run.compiler.DeletePod(identity.PodKey{Namespace: "n", Name: "local"})
			tx := run.compiler.Commit()
			run.states = append(run.states, run.compiler.Ruleset())
			if err := run.apply(tx); err != nil || run.compiler.NextClosingDeadline().IsZero() {
				t.Fatalf("got error %v, want a closing pod", err)
			}
			if drains := len(run.drainWindows) - 1; drains != 0 {
				t.Errorf("got %d drains, want 0", drains)
			}
			checkRolloutForBothClients(t, run)
			if err := run.checkFlow(policy.Flow{Source: serverIP, Destination: localClientIP, Protocol: identity.UDP, Port: 80}, &viewCoverage{}); err != nil {
				t.Error(err)
			}
		})
	}
}
