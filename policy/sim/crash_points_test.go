package sim

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/internal/transition"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestRestartAfterEveryCommitKeepsVerdicts kills the agent after each commit of each update. The next agent finds the
// table with its copies and retired objects, while the cluster may have moved to any other state. Every packet must get
// the verdict of that table or of the new state, and nothing may be left over.
// TestPacketsInFlightGetOldOrNewVerdictDuringUpdates checks the verdicts of the interrupted tables themselves.
func TestRestartAfterEveryCommitKeepsVerdicts(t *testing.T) {
	crashPoints, restarts := 0, 0
	for name, states := range inFlightCases() {
		for _, limit := range []int{math.MaxInt, 2} {
			t.Run(fmt.Sprintf("%s/split=%t", name, limit < math.MaxInt), func(t *testing.T) {
				for commit, table := range tablesAfterEachCommit(t, states, limit) {
					crashPoints++
					for i, state := range states {
						restarts++
						if err := checkRestart(table, state.cluster(), limit); err != nil {
							t.Fatalf("killed after commit %d, restarted in state %d: %v", commit, i, err)
						}
					}
				}
			})
		}
	}
	t.Logf("%d crash points, %d restarts", crashPoints, restarts)
}

// tablesAfterEachCommit returns the first state's table, and the table after each commit on the way through the states.
func tablesAfterEachCommit(t *testing.T, states []clusterState, limit int) (tables []ruleset.Ruleset) {
	t.Helper()
	run := newRollout(states[0].cluster(), limit)
	for _, s := range states[1:] {
		if err := run.update(s.cluster()); err != nil {
			t.Fatal(err)
		}
	}
	for _, generation := range slices.Concat(run.drainWindows...) {
		tables = append(tables, generation.Ruleset)
	}
	return slices.CompactFunc(tables, func(a, b ruleset.Ruleset) bool { return ruleset.Diff(a, b).Empty() })
}

// checkRestart takes a table to the ruleset of a cluster with a new compiler and planner, as a starting agent does.
func checkRestart(found ruleset.Ruleset, c policy.Cluster, limit int) error {
	run := newRollout(c, limit)
	want := run.states[0]
	run.states = []ruleset.Ruleset{found, want}
	run.drainWindows = [][]tableGeneration{{{Ruleset: found}}}
	run.planner = transition.New(found, func(tx ruleset.Transaction) bool { return tx.Size() <= limit })
	if err := run.apply(ruleset.Diff(found, want)); err != nil {
		return err
	}
	if err := run.cleanUp(); err != nil {
		return err
	}
	for _, client := range []netip.Addr{localClientIP, remoteClientIP} {
		flow := policy.Flow{Source: client, Destination: serverIP, Protocol: identity.UDP, Port: 80}
		if err := run.checkFlow(flow, &viewCoverage{}); err != nil {
			return err
		}
	}
	return nil
}
