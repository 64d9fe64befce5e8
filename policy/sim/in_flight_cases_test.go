package sim

import (
	"fmt"
	"math"
	"net/netip"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/internal/transition"
	"github.com/kithnet/kith/policy/ruleset"
)

// clusterState describes a cluster with a server and a client on the first node, and a second client on another node.
type clusterState struct {
	teamLabel           string // value of the namespace's "team" label
	localApp, remoteApp string // the clients' app labels
	pendingRemoteApp    string // if set, the remote client's pending app label
	policies            []policy.Policy
}

var (
	serverIP       = netip.MustParseAddr("10.244.1.16")
	localClientIP  = netip.MustParseAddr("10.244.1.17")
	remoteClientIP = netip.MustParseAddr("10.244.2.16")
)

func (s clusterState) cluster() policy.Cluster {
	pod := func(name, app string, addr netip.Addr) identity.Pod {
		return identity.Pod{Namespace: "n", Name: name, UID: name, Labels: map[string]string{"app": app}, Addresses: []netip.Addr{addr}}
	}
	remote := pod("remote", s.remoteApp, remoteClientIP)
	if s.pendingRemoteApp != "" {
		remote.PendingLabels = new(identity.MakeLabels(labels.Set{"app": s.pendingRemoteApp}))
	}
	return policy.Cluster{
		Nodes: []policy.Node{
			{Name: "one", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24")}},
			{Name: "two", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.2.0/24")}},
		},
		Namespaces: []identity.Namespace{{Name: "n", Labels: map[string]string{"team": s.teamLabel}}},
		Pods:       []identity.Pod{pod("server", "server", serverIP), pod("local", s.localApp, localClientIP), remote},
		Policies:   s.policies,
	}
}

func mustParseSelector(selector string) labels.Selector {
	s, err := labels.Parse(selector)
	if err != nil {
		panic(err)
	}
	return s
}

func podRule(action policy.Action, namespaces, pods string) policy.Rule {
	return policy.Rule{Action: action, AllPorts: true, Peers: []policy.Peer{{Namespaces: mustParseSelector(namespaces), Pods: mustParseSelector(pods)}}}
}

func serverPolicy(name string, rules ...policy.Rule) policy.Policy {
	return policy.Policy{Namespace: "n", Name: name, Subject: mustParseSelector("app=server"), Ingress: (*policy.Rules)(&rules)}
}

func adminPolicy(name, namespaces string, rules ...policy.Rule) policy.Policy {
	return policy.Policy{Tier: policy.Admin, Name: name, Namespaces: mustParseSelector(namespaces), Subject: mustParseSelector("app=server"), Ingress: (*policy.Rules)(&rules)}
}

func policyList(all ...policy.Policy) []policy.Policy { return all }

// inFlightCases returns named sequences of cluster states. In each, a naively applied update could give a packet in
// flight a verdict that neither the old nor the new state gives.
func inFlightCases() map[string][]clusterState {
	allow := func(pods string) policy.Rule { return podRule(policy.Accept, "", pods) }
	deny := func(pods string) policy.Rule { return podRule(policy.Deny, "", pods) }
	denyRange := func(cidr string) policy.Rule {
		return policy.Rule{Action: policy.Deny, AllPorts: true, Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix(cidr)}}}}
	}
	denyAll := policy.Rule{Action: policy.Deny, AllPeers: true, AllPorts: true}
	first, second := serverPolicy("first", allow("app=a")), serverPolicy("second", allow("app=other"))
	relabel := func(with ...policy.Policy) []clusterState {
		return []clusterState{{remoteApp: "a", policies: with}, {remoteApp: "b", policies: with}, {remoteApp: "a", policies: with}}
	}
	byTeam := func(action policy.Action, rest ...policy.Rule) []clusterState {
		var all []policy.Policy
		for _, team := range []string{"team=x", "team=y"} {
			all = append(all, adminPolicy(team, team, append([]policy.Rule{podRule(action, team, "")}, rest...)...))
		}
		return []clusterState{{teamLabel: "x", policies: all}, {teamLabel: "y", policies: all}}
	}
	port80 := func(pods string) policy.Rule {
		return policy.Rule{Peers: allow(pods).Peers, Ports: []policy.Port{{Protocol: identity.UDP, First: 80, Last: 80}}}
	}
	// This extra policy selects every pod as a peer. That keeps all pods in the identity map, so that editing another
	// policy changes only sets.
	selectAllPeers := policy.Policy{Namespace: "n", Name: "names", Subject: mustParseSelector("app=server"), Egress: &policy.Rules{allow("")}}
	noEgress := policy.Policy{Namespace: "n", Name: "egress", Subject: mustParseSelector("app=a"), Egress: &policy.Rules{}}
	return map[string][]clusterState{
		"SecondPolicy": {
			{localApp: "a", remoteApp: "b", policies: policyList(first)}, {localApp: "a", remoteApp: "b", policies: policyList(first, second)},
			{localApp: "a", remoteApp: "b", policies: policyList(first)},
		},
		"FirstAndLastPolicy": {{remoteApp: "a"}, {remoteApp: "a", policies: policyList(first)}, {remoteApp: "a"}},
		"RelabelDenied":      relabel(adminPolicy("deny", "", deny("app in (a,b)"))),
		"RelabelAllowed":     relabel(serverPolicy("allow", allow("app in (a,b)"))),
		"RelabelAcrossTiers": relabel(adminPolicy("deny", "", deny("app=b")), serverPolicy("allow", allow("app=b"))),
		"NamespaceDenied":    byTeam(policy.Deny),
		"NamespaceAllowed":   byTeam(policy.Accept, denyAll),
		"DenialMovesToEgress": {
			{localApp: "b", policies: policyList(first, noEgress)}, {localApp: "a", policies: policyList(first, noEgress)},
		},
		"LabelsAfterPolicy": {
			{localApp: "a", remoteApp: "b", policies: policyList(first)}, {localApp: "a", remoteApp: "b", policies: policyList(serverPolicy("first", allow("app=c")))},
			{localApp: "a", remoteApp: "a", policies: policyList(serverPolicy("first", allow("app=c")))},
		},
		"LabelsAfterPolicyStillMatched": {
			{localApp: "a", remoteApp: "b", policies: policyList(first, adminPolicy("deny", "", deny("app=c")))},
			{localApp: "a", remoteApp: "b", policies: policyList(second, adminPolicy("deny", "", deny("app=c")))},
			{localApp: "a", remoteApp: "a", policies: policyList(second, adminPolicy("deny", "", deny("app=c")))},
		},
		"OtherRange": {{policies: policyList(adminPolicy("deny", "", denyRange("10.244.2.0/24")))}, {policies: policyList(adminPolicy("deny", "", denyRange("10.244.2.0/25")))}},
		"RangeToPods": {
			{remoteApp: "a", policies: policyList(adminPolicy("deny", "", denyRange("10.244.2.0/24")))}, {remoteApp: "a", policies: policyList(adminPolicy("deny", "", deny("app=a")))},
			{remoteApp: "a", policies: policyList(adminPolicy("deny", "", denyRange("10.244.2.0/24")))},
		},
		"EditPeer": {{localApp: "a", remoteApp: "b", policies: policyList(first, selectAllPeers)}, {localApp: "a", remoteApp: "b", policies: policyList(serverPolicy("first", allow("app=b")), selectAllPeers)}},
		"EditAfterLabels": {
			{localApp: "b", remoteApp: "b", policies: policyList(serverPolicy("first", allow("app=server")), selectAllPeers)},
			{localApp: "b", remoteApp: "c", policies: policyList(serverPolicy("first", allow("app=server")), selectAllPeers)},
			{localApp: "b", remoteApp: "c", policies: policyList(serverPolicy("first", allow("app=b")), selectAllPeers)},
		},
		"EditMovesPeerBetweenSets": {
			{localApp: "a", remoteApp: "b", policies: policyList(serverPolicy("first", allow("app=a"), port80("app=b")), selectAllPeers)},
			{localApp: "a", remoteApp: "b", policies: policyList(serverPolicy("first", allow("app=b"), port80("app=a")), selectAllPeers)},
		},
		"EditBothTiers": {
			{remoteApp: "b", policies: policyList(adminPolicy("deny", "", denyRange("10.244.9.0/24")), first, selectAllPeers)},
			{remoteApp: "b", policies: policyList(adminPolicy("deny", "", denyRange("10.244.2.0/24")), serverPolicy("first", allow("app=b")), selectAllPeers)},
		},
		"EditBothPasses": {
			{remoteApp: "a", pendingRemoteApp: "b", policies: policyList(serverPolicy("first", allow("app=b")), selectAllPeers)},
			{remoteApp: "a", pendingRemoteApp: "b", policies: policyList(first, selectAllPeers)},
		},
		"RelabelWhileUnmatched": {
			{localApp: "a", remoteApp: "a", policies: policyList(first)}, {localApp: "a", remoteApp: "a"}, {localApp: "a", remoteApp: "b"},
			{localApp: "a", remoteApp: "b", policies: policyList(first)},
		},
	}
}

func checkRolloutForBothClients(t *testing.T, run *rollout) {
	t.Helper()
	if err := run.cleanUp(); err != nil {
		t.Fatal(err)
	}
	var seen viewCoverage
	for _, client := range []netip.Addr{localClientIP, remoteClientIP} {
		if err := run.checkFlow(policy.Flow{Source: client, Destination: serverIP, Protocol: identity.UDP, Port: 80}, &seen); err != nil {
			t.Fatal(err)
		}
	}
	if seen.views == 0 {
		t.Error("got no mixed view")
	}
}

func TestPacketsInFlightGetOldOrNewVerdictDuringUpdates(t *testing.T) {
	for name, scenes := range inFlightCases() {
		for _, limit := range []int{math.MaxInt, 2} {
			t.Run(fmt.Sprintf("%s/split=%t", name, limit < math.MaxInt), func(t *testing.T) {
				run := newRollout(scenes[0].cluster(), limit)
				for _, s := range scenes[1:] {
					if err := run.update(s.cluster()); err != nil {
						t.Fatal(err)
					}
				}
				checkRolloutForBothClients(t, run)
			})
		}
	}
}

// TestCommonUpdatesDoNotWaitForPacketsInFlight checks that common updates need no drain (a wait for packets to leave
// the netfilter hooks). That matters for policy latency, because a drain takes about ten times as long as a commit.
func TestCommonUpdatesDoNotWaitForPacketsInFlight(t *testing.T) {
	cases := inFlightCases()
	for _, name := range []string{"SecondPolicy", "FirstAndLastPolicy", "RelabelDenied", "RelabelAllowed", "OtherRange", "EditPeer"} {
		run := newRollout(cases[name][0].cluster(), math.MaxInt)
		for _, s := range cases[name][1:] {
			if err := run.update(s.cluster()); err != nil {
				t.Fatal(err)
			}
		}
		if drains := len(run.drainWindows) - 1; drains != 0 {
			t.Errorf("%s: got %d drains, want 0", name, drains)
		}
	}
}

// TestFirstAndLastRateLimitChangeInPlace checks that the first limit, which is set during a flood, fills the chain of
// rate limits without a drain, and that the last limit leaves the table as it was.
func TestFirstAndLastRateLimitChangeInPlace(t *testing.T) {
	c := inFlightCases()["SecondPolicy"][0].cluster()
	run := newRollout(c, math.MaxInt)
	for _, limits := range [][]compile.RateLimit{{{Address: localClientIP, PerSecond: 32}}, nil} {
		run.compiler.SetRateLimits(limits)
		if err := run.update(c); err != nil {
			t.Fatal(err)
		}
	}
	if drains := len(run.drainWindows) - 1; drains != 0 {
		t.Errorf("got %d drains, want 0", drains)
	}
	if left := ruleset.Diff(run.states[2], run.states[0]); !left.Empty() {
		t.Errorf("after the last limit, the table differs from the original one by:\n%s", left)
	}
}

// TestIdentityNumberCollisionIsSafeInFlight checks that packets in flight get the right verdict while an allowed and a
// denied identity swap their numbers, as can happen after a hash collision.
func TestIdentityNumberCollisionIsSafeInFlight(t *testing.T) {
	before := clusterState{localApp: "a", remoteApp: "b", policies: policyList(
		adminPolicy("deny", "", podRule(policy.Deny, "", "app=b")),
	)}.cluster()
	run := newRollout(before, math.MaxInt)
	numbers := run.states[0].Sets[ruleset.MapIdentity4].Elements
	local, remote := ruleset.ExactKey(ruleset.AddrPart(localClientIP)), ruleset.ExactKey(ruleset.AddrPart(remoteClientIP))
	numberKey := func(addr ruleset.Key) ruleset.Key {
		return ruleset.ExactKey(ruleset.NumberPart(numbers[addr].Priority))
	}
	tx := ruleset.Transaction{
		DeleteElements: []ruleset.ElementChange{{Set: ruleset.MapIdentity4, Key: local}, {Set: ruleset.MapIdentity4, Key: remote}},
		AddElements:    []ruleset.ElementChange{{Set: ruleset.MapIdentity4, Key: local, Value: numbers[remote]}, {Set: ruleset.MapIdentity4, Key: remote, Value: numbers[local]}},
	}
	for name, set := range run.states[0].Sets {
		if _, denies := set.Elements[numberKey(remote)]; denies && set.Key[0] == ruleset.TypeClassID {
			tx.DeleteElements = append(tx.DeleteElements, ruleset.ElementChange{Set: name, Key: numberKey(remote)})
			tx.AddElements = append(tx.AddElements, ruleset.ElementChange{Set: name, Key: numberKey(local)})
		}
	}
	after, err := simulateCommit(run.states[0], tx)
	if err != nil {
		t.Fatal(err)
	}
	run.states = append(run.states, after)
	if err := run.apply(tx); err != nil {
		t.Fatal(err)
	}
	checkRolloutForBothClients(t, run)
}

// TestUnplannedSingleCommitGivesWrongVerdictsInFlight validates the simulation: when an update is written as one
// commit, without the transition planner, the simulation must find a packet with a wrong verdict.
func TestUnplannedSingleCommitGivesWrongVerdictsInFlight(t *testing.T) {
	cases := inFlightCases()
	for _, name := range []string{"SecondPolicy", "RelabelDenied", "RelabelAllowed", "NamespaceDenied", "OtherRange"} {
		run := newRollout(cases[name][0].cluster(), math.MaxInt)
		if err := run.commit(run.compile(cases[name][1].cluster()), 0, 1); err != nil {
			t.Fatal(err)
		}
		found := false
		for _, client := range []netip.Addr{localClientIP, remoteClientIP} {
			found = found || run.checkFlow(policy.Flow{Source: client, Destination: serverIP, Protocol: identity.UDP, Port: 80}, &viewCoverage{}) != nil
		}
		if !found {
			t.Errorf("%s: got no wrong verdict from a single commit, want one", name)
		}
	}
}

func TestIsolatedPodTrafficIsDroppedIfItsPolicyChainIsMissing(t *testing.T) {
	for name, damage := range map[string]func(ruleset.Ruleset){
		"missing element": func(r ruleset.Ruleset) { clear(r.Sets[ruleset.MapIngress4].Elements) },
		"empty chain": func(r ruleset.Ruleset) {
			for _, entry := range r.Sets[ruleset.MapIngress4].Elements {
				r.Chains[entry.Verdict.Chain] = &ruleset.Chain{}
			}
		},
	} {
		paths := compileCluster(clusterState{policies: policyList(serverPolicy("deny"))}.cluster())
		damage(paths.Ruleset("one"))
		if delivered, _, err := paths.SimulateFlow(policy.Flow{Source: remoteClientIP, Destination: serverIP, Protocol: identity.UDP, Port: 80}); delivered || err != nil {
			t.Errorf("%s: got delivered %t, error %v; want a drop", name, delivered, err)
		}
	}
}

// TestTableWrittenInSeveralCommitsFailsClosed checks that denied traffic stays blocked while the whole table is written
// in several commits, as happens after another process has replaced the table.
func TestTableWrittenInSeveralCommitsFailsClosed(t *testing.T) {
	const limit = 2
	want := compileCluster(clusterState{policies: policyList(serverPolicy("deny"))}.cluster())
	table, own := ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}, want.nodes["one"]
	complete, run := want.Ruleset("one"), rollout{maxObjectsPerCommit: limit}
	steps := transition.New(table, func(tx ruleset.Transaction) bool { return tx.Size() <= limit }).Plan(ruleset.Diff(table, complete))
	if len(steps[0].AddChains) == len(complete.Chains) {
		t.Error("got all chains in the first step, want only the fixed ones")
	}
	for i, step := range steps {
		for _, tx := range run.splitIntoBatches(step.Transaction) {
			var err error
			if table, err = simulateCommit(table, tx); err != nil {
				t.Fatal(err)
			}
			own.table = compiletest.MemoryTable(table)
			delivered, _, err := want.SimulateFlow(policy.Flow{Source: remoteClientIP, Destination: serverIP, Protocol: identity.UDP, Port: 80})
			if i > 0 && (delivered || err != nil) {
				t.Fatalf("step %d: got delivered %t, error %v; want a drop", i, delivered, err)
			}
		}
	}
	if left := ruleset.Diff(table, complete); !left.Empty() {
		t.Errorf("the table differs from the wanted ruleset by:\n%s", left)
	}
}
