package sim

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/random"
	"github.com/kithnet/kith/policy/ruleset"
)

// relabelSome gives some pods and namespaces the labels of donor's. In waiting, those labels are only pending.
func relabelSome(r *rand.Rand, confirmed, donor policy.Cluster) (waiting, newest policy.Cluster) {
	waiting, newest = cloneCluster(confirmed), cloneCluster(confirmed)
	for range 1 + r.IntN(5) {
		if r.IntN(3) == 0 {
			i := r.IntN(len(confirmed.Namespaces))
			newest.Namespaces[i].Labels = pickFrom(r, donor.Namespaces).Labels
			waiting.Namespaces[i].PendingLabels = new(newest.Namespaces[i].LabelSet())
			continue
		}
		i := r.IntN(len(confirmed.Pods))
		newest.Pods[i].Labels = pickFrom(r, donor.Pods).Labels
		waiting.Pods[i].PendingLabels = new(identity.MakeLabels(newest.Pods[i].Labels))
	}
	return waiting, newest
}

func TestPendingLabelsAllowWhatBothVersionsAllow(t *testing.T) {
	counts := map[[2]bool]int{}
	for seed := range testscale.Seeds(t, clusterCount) {
		r := random.New(seed)
		confirmed := random.Cluster(r)
		if seed%2 == 0 {
			pickFrom(r, confirmed.Policies).Window = *pickFrom(r, []policy.EnforcementWindow{{From: rolloutStart}, {Until: rolloutStart}})
		}
		now := rolloutStart.Add(time.Duration(r.IntN(2)-1) * time.Minute)
		waiting, newest := relabelSome(r, confirmed, random.Cluster(r))
		paths, compiler := compileCluster(waiting).At(now), compiletest.CompilerOf(compiletest.NodeInput(waiting, waiting.Nodes[0].Name))
		compiler.SetTime(now)
		for range *flowsPerCluster {
			f := random.Flow(r, confirmed)
			before, after := policy.Decide(confirmed.SeparateUnenforced(now), f).Allowed, policy.Decide(newest.SeparateUnenforced(now), f).Allowed
			counts[[2]bool{before, after}]++
			part := compiler.ClusterSubset(f.Source, f.Destination)
			part.DNSAnswers = confirmed.DNSAnswers
			delivered, trace, err := paths.SimulateFlow(f)
			if explained, want := policy.DecideWithPending(part, f).Allowed, before && after; err != nil || delivered != want || explained != want {
				t.Fatalf("KITH_SEED=%d: %v: got %t from the rules (%s, %v) and %t from the evaluator, want %t\nconfirmed: %s\nnewest: %s",
					seed, f, delivered, trace, err, explained, want, random.Describe(confirmed), random.Describe(newest))
			}
		}
	}
	if t.Logf("flows by the verdicts of the confirmed and the newest labels: %v", counts); len(counts) < 4 {
		t.Error("want flows with each pair of verdicts")
	}
}

// The first pass borrows a bit of the packet mark, on which IPVS and the routes of egress gateways depend.
func TestFirstPassNeitherChangesNorTrustsThePacketMark(t *testing.T) {
	for pending, wantDropped := range map[string]bool{"b": false, "c": true} {
		state := clusterState{remoteApp: "a", pendingRemoteApp: pending, policies: policyList(
			serverPolicy("allow", podRule(policy.Accept, "", "app=a"), podRule(policy.Accept, "", "app=b")),
		)}
		in := compiletest.NodeInput(state.cluster(), "one")
		for _, mark := range []uint32{0, ruleset.ArrivedBit, ^uint32(ruleset.ArrivedBit), ^uint32(0)} {
			got, err := EvaluateHook(compiletest.MemoryTable(compiletest.Compile(in)), "forward", Packet{
				In: compile.Devices[0], Out: in.Attachments[0].Interface, Mark: mark, Source: remoteClientIP, Destination: serverIP,
				Protocol: uint8(identity.UDP), Conn: Conn{State: ruleset.StateNew, ClientIP: remoteClientIP, ServerIP: serverIP},
			})
			if err != nil || got.Dropped != wantDropped || !wantDropped && got.Mark != mark {
				t.Errorf("pending app=%s: got dropped %t and mark %#x (%v), want %t and %#x", pending, got.Dropped, got.Mark, err, wantDropped, mark)
			}
		}
	}
}

func TestPendingLabelsThatNoSelectorReadsAddNoChain(t *testing.T) {
	state := clusterState{remoteApp: "a", policies: policyList(serverPolicy("allow", podRule(policy.Accept, "", "app in (a,b)")))}
	want := len(compileCluster(state.cluster()).Ruleset("one").Chains)
	state.pendingRemoteApp = "b"
	if got := len(compileCluster(state.cluster()).Ruleset("one").Chains); got != want {
		t.Errorf("got %d chains, want %d", got, want)
	}
}
