//go:build e2e

package faults

import (
	"cmp"
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

type topology struct {
	name  cluster.Topology
	nodes []nodeKind
}

// topologies returns the two cluster layouts to test, both with encryptNodes on. The first is a flat network. The
// second has two public nodes that act as relay hubs, a node behind port-preserving NAT, and a node behind symmetric
// NAT.
func topologies() []topology {
	return []topology{
		{cluster.Flat, []nodeKind{controlPlane, publicNode, publicNode}},
		{cluster.Sites, []nodeKind{controlPlane, behindNAT, behindNAT, publicNode}},
	}
}

func (t topology) actions() []*action {
	return slices.DeleteFunc(allActions(), func(a *action) bool { return !slices.ContainsFunc(t.nodes, a.runsOn) })
}

// fullSeedCount gives every lasting fault a long round. Each seed of a full run has two such rounds.
const fullSeedCount = 11

var (
	seedsFlag    = fixture.Flag(flag.String, "seeds", "KITH_FAULT_SEEDS", fmt.Sprintf("%d-%d", fixture.Seed(), fixture.Seed()+fixture.ScaledCount(1, fullSeedCount)-1), "seeds, such as 1-3,7")
	actionsFlag  = fixture.Flag(flag.Int, "actions", "KITH_FAULT_ACTIONS", fixture.ShortOrFull(15, 30), "actions per seed")
	topologyFlag = fixture.Flag(flag.String, "topology", "KITH_FAULT_TOPOLOGY", fixture.ShortOrFull("flat", ""), "flat, nat, or empty for both")
	roundsFlag   = fixture.Flag(flag.String, "rounds", "KITH_FAULT_ROUNDS", "", "rounds to replay, such as 2-3")
	onlyFlag     = fixture.Flag(flag.String, "only", "KITH_FAULT_ONLY", "", "actions to draw from, such as reboot,full-disk")
	// The default is wireguard-go on every host. With kernel WireGuard, kill-wireguard kills only idle processes, so a
	// seed would not mean the same faults on all machines.
	wireGuardFlag = fixture.Flag(flag.String, "wireguard", "KITH_FAULT_WIREGUARD", "userspace", "userspace or kernel")
)

// runOptions are the parsed flags.
type runOptions struct {
	topologies  []topology
	seeds       []int
	actionCount int
	onlyActions string // comma-separated action names; empty for all
	rounds      []int  // numbers of the rounds to run; empty for all
}

func readOptions(t *testing.T) runOptions {
	o := runOptions{topologies: topologies(), onlyActions: *onlyFlag, actionCount: *actionsFlag}
	o.seeds, o.rounds = parseRanges(t, "-seeds", *seedsFlag), parseRanges(t, "-rounds", *roundsFlag)
	if len(o.seeds) == 0 || o.actionCount < 1 || slices.Contains(o.rounds, 0) {
		t.Fatalf("got -seeds=%s -actions=%d -rounds=%s, want at least one seed and one action, and rounds from 1", *seedsFlag, o.actionCount, *roundsFlag)
	}
	if name := cluster.Topology(*topologyFlag); name != "" {
		if o.topologies = slices.DeleteFunc(o.topologies, func(t topology) bool { return t.name != name }); len(o.topologies) == 0 {
			t.Fatalf("-topology: got %q, want %s or %s", name, cluster.Flat, cluster.Sites)
		}
	}
	return o
}

// parseRanges parses the value of a flag that has numbers and ranges, such as 1-3,7.
func parseRanges(t *testing.T, name, value string) (all []int) {
	for part := range strings.FieldsFuncSeq(value, func(r rune) bool { return r == ',' }) {
		from, to, _ := strings.Cut(part, "-")
		first, err1 := strconv.Atoi(from)
		last, err2 := strconv.Atoi(cmp.Or(to, from))
		if err1 != nil || err2 != nil || last < first {
			t.Fatalf("%s: got %q, want a number or a range such as 1-10", name, part)
		}
		for n := first; n <= last; n++ {
			all = append(all, n)
		}
	}
	return all
}

// plans returns the plan of each seed.
func (o runOptions) plans(t *testing.T, topology topology) map[int]faultPlan {
	table := topology.actions()
	if o.onlyActions != "" {
		all := table
		table = nil
		for name := range strings.SplitSeq(o.onlyActions, ",") {
			i := slices.IndexFunc(all, func(a *action) bool { return a.name == name })
			if i < 0 {
				t.Fatalf("-only: the topology %s has no action %q", topology.name, name)
			}
			table = append(table, all[i])
		}
	}
	plans := map[int]faultPlan{}
	for _, seed := range o.seeds {
		plans[seed] = newPlan(seed, o.actionCount, table, topology.nodes)
		if len(o.rounds) > 0 && slices.Max(o.rounds) > len(plans[seed]) {
			t.Fatalf("-rounds: seed %d has only %d rounds", seed, len(plans[seed]))
		}
	}
	return plans
}

func (o runOptions) replayCommand(topology topology, seed, round int) string {
	only := ""
	if o.onlyActions != "" {
		only = " -only=" + o.onlyActions
	}
	return fmt.Sprintf("go -C e2e test -tags e2e -count=1 -v -timeout 1h -run TestInvariantsHoldUnderRandomFaults ./internal/faults "+
		"-topology=%s -seeds=%d -actions=%d%s -rounds=%d", topology.name, seed, o.actionCount, only, round)
}

func TestInvariantsHoldUnderRandomFaults(t *testing.T) {
	o := readOptions(t)
	for _, topology := range o.topologies {
		t.Run(string(topology.name), func(t *testing.T) {
			plans := o.plans(t, topology)
			t.Parallel()
			l := startUnderTraffic(t, topology, plans)
			for _, seed := range o.seeds {
				usable := true
				t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { usable = l.runSeed(t, o, topology, seed, plans[seed]) })
				if !usable {
					t.Fatalf("the cluster is in an unknown state after seed %d, so no further seed was run", seed)
				}
			}
			fixture.Must(t, l.awaitDeletions())
		})
	}
}

// runSeed runs the rounds of one seed, and reports whether the cluster is still usable. It continues after a violation
// as long as the cluster recovers.
func (c *testCluster) runSeed(t *testing.T, o runOptions, topology topology, seed int, p faultPlan) (usable bool) {
	t.Logf("plan of seed %d:\n%s", seed, p)
	for i, steps := range p {
		number := i + 1
		if len(o.rounds) > 0 && !slices.Contains(o.rounds, number) {
			continue
		}
		// A delayed error is normally caught by a later round. The last round of a full run has no successor, so it
		// keeps watching for a while instead.
		var minQuiet time.Duration
		if fixture.IsFullScale() && number == len(p) && seed == o.seeds[len(o.seeds)-1] {
			minQuiet = healthyLimit
		}
		logDir := filepath.Join(c.cluster.RepoRoot, "build", "logs", fmt.Sprintf("faults-%s-seed%d-round%d", topology.name, seed, number))
		result := c.runRound(steps, minQuiet, logDir)
		t.Logf("round %d: %s", number, result.history.summary())
		if result.err != nil {
			result.violations = append(result.violations, result.err.Error())
		}
		if len(result.violations) > 0 {
			t.Errorf("seed %d failed in round %d:\n%s\n\nsequence:\n%s\nlogs and timeline: %s\nreplay, or omit -rounds for all rounds:\n  %s",
				seed, number, strings.Join(result.violations, "\n"), p[:number], logDir, o.replayCommand(topology, seed, number))
		}
		if result.err != nil {
			return false
		}
	}
	return true
}
