//go:build e2e

package faults

import (
	"cmp"
	"fmt"
	"os"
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

// runOptions are read from the KITH_FAULT_* and KITH_SOAK environment variables.
type runOptions struct {
	topologies  []topology
	seeds       []int
	actionCount int
	onlyActions string // comma-separated action names; empty for all
	rounds      []int  // numbers of the rounds to run; empty for all
	soak        bool
}

func readOptions(t *testing.T) runOptions {
	o := runOptions{topologies: topologies(), onlyActions: os.Getenv("KITH_FAULT_ONLY"), soak: os.Getenv("KITH_SOAK") == "1"}
	seeds, count := "1", "15"
	if o.soak {
		seeds, count = "1-10", "30"
	}
	o.seeds, o.rounds = parseRangesFromEnv(t, "KITH_FAULT_SEEDS", seeds), parseRangesFromEnv(t, "KITH_FAULT_ROUNDS", "")
	counts := parseRangesFromEnv(t, "KITH_FAULT_ACTIONS", count)
	if o.actionCount = counts[0]; len(counts) > 1 {
		t.Fatalf("KITH_FAULT_ACTIONS: got %d, want one number", counts)
	}
	if name := cluster.Topology(os.Getenv("KITH_FAULT_TOPOLOGY")); name != "" {
		if o.topologies = slices.DeleteFunc(o.topologies, func(t topology) bool { return t.name != name }); len(o.topologies) == 0 {
			t.Fatalf("KITH_FAULT_TOPOLOGY: got %q, want %s or %s", name, cluster.Flat, cluster.Sites)
		}
	}
	return o
}

// parseRangesFromEnv parses an environment variable of numbers and ranges, such as 1-3,7.
func parseRangesFromEnv(t *testing.T, variable, fallback string) (all []int) {
	for part := range strings.FieldsFuncSeq(cmp.Or(os.Getenv(variable), fallback), func(r rune) bool { return r == ',' }) {
		from, to, _ := strings.Cut(part, "-")
		first, err1 := strconv.Atoi(from)
		last, err2 := strconv.Atoi(cmp.Or(to, from))
		if err1 != nil || err2 != nil || first < 1 || last < first {
			t.Fatalf("%s: got %q, want a positive number or a range such as 1-10", variable, part)
		}
		for n := first; n <= last; n++ {
			all = append(all, n)
		}
	}
	if len(all) == 0 && fallback != "" {
		t.Fatalf("%s has no number", variable)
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
				t.Fatalf("KITH_FAULT_ONLY: the topology %s has no action %q", topology.name, name)
			}
			table = append(table, all[i])
		}
	}
	plans := map[int]faultPlan{}
	for _, seed := range o.seeds {
		plans[seed] = newPlan(seed, o.actionCount, table, topology.nodes)
		if len(o.rounds) > 0 && slices.Max(o.rounds) > len(plans[seed]) {
			t.Fatalf("KITH_FAULT_ROUNDS: seed %d has only %d rounds", seed, len(plans[seed]))
		}
	}
	return plans
}

func (o runOptions) replayCommand(topology topology, seed, round int) string {
	only := ""
	if o.onlyActions != "" {
		only = " KITH_FAULT_ONLY=" + o.onlyActions
	}
	return fmt.Sprintf("KITH_FAULT_TOPOLOGY=%s KITH_FAULT_SEEDS=%d KITH_FAULT_ACTIONS=%d%s KITH_FAULT_ROUNDS=%d "+
		"go -C e2e test -tags e2e -count=1 -v -timeout 1h -run TestInvariantsHoldUnderRandomFaults ./internal/faults", topology.name, seed, o.actionCount, only, round)
}

func TestInvariantsHoldUnderRandomFaults(t *testing.T) {
	o := readOptions(t)
	b := buildAll(t)
	for _, topology := range o.topologies {
		t.Run(string(topology.name), func(t *testing.T) {
			plans := o.plans(t, topology)
			t.Parallel()
			l := startTestCluster(t, b, topology)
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
		// A delayed error is normally caught by a later round. The last round of a soak run has no successor, so it
		// keeps watching for a while instead.
		var minQuiet time.Duration
		if o.soak && number == len(p) && seed == o.seeds[len(o.seeds)-1] {
			minQuiet = healthyLimit
		}
		logDir := filepath.Join(c.repoRoot, "build", "logs", fmt.Sprintf("faults-%s-seed%d-round%d", topology.name, seed, number))
		result := c.runRound(steps, minQuiet, logDir)
		t.Logf("round %d: %s", number, result.history.summary())
		if result.err != nil {
			result.violations = append(result.violations, result.err.Error())
		}
		if len(result.violations) > 0 {
			t.Errorf("seed %d failed in round %d:\n%s\n\nsequence:\n%s\nlogs and timeline: %s\nreplay, or omit KITH_FAULT_ROUNDS for all rounds:\n  %s",
				seed, number, strings.Join(result.violations, "\n"), p[:number], logDir, o.replayCommand(topology, seed, number))
		}
		if result.err != nil {
			return false
		}
	}
	return true
}
