package engine

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

// simulate runs a scenario, and returns a description of its failure and the injected faults, or "" if it passed.
func simulate(t *testing.T, layout topology, seed uint64, trace io.Writer, scenario func(*simulation)) (failure string) {
	synctest.Test(t, func(*testing.T) {
		s := newSimulation(layout, seed, trace)
		if scenario(s); s.failure != "" {
			failure = fmt.Sprintf("seed %d: %s\n\t%s", seed, s.failure, strings.Join(s.faultLog, "\n\t"))
		}
	})
	return failure
}

var tracedSeed = flag.Int("trace-seed", -1, "run only this `seed` of the mesh simulation, and print its trace")

// forSeeds runs a scenario once for each random seed. short is the number of seeds in CI. The rare seeds, with
// which only long runs found a fault, run in addition.
func forSeeds(t *testing.T, short int, layouts []topology, scenario func(*simulation), rare ...uint64) {
	first, count := testscale.Seed(t, 0), uint64(testscale.Count(t, short))
	name, trace := t.Name(), io.Writer(nil)
	if seed := *tracedSeed; seed >= 0 {
		first, count, trace = uint64(seed), 1, t.Output()
		rare = nil
	}
	run := func(t *testing.T, from, to uint64) {
		for seed := from; seed < to; seed++ {
			if failure := simulate(t, layouts[seed%uint64(len(layouts))], seed, trace, scenario); failure != "" {
				t.Errorf("%s\nfor a trace: go test ./overlay/engine -run '^%s$' -trace-seed %d", failure, name, seed)
			}
		}
	}
	for _, seed := range rare {
		run(t, seed, seed+1)
	}
	const batch = 250
	if count <= batch {
		run(t, first, first+count)
		return
	}
	for from := first; from < first+count; from += batch {
		t.Run(fmt.Sprint("from seed ", from), func(t *testing.T) {
			t.Parallel()
			run(t, from, min(from+batch, first+count))
		})
	}
}

func singleSiteTopologies() []topology { return []topology{"nn", "nnn"} }

// multiSiteTopologies returns the multi-site cluster layouts. In some the hub has the lowest node name and in others
// the highest, because the names decide which node of a pair initiates handshakes.
func multiSiteTopologies() []topology {
	return []topology{"H p", "H p s", "H p p", "s H", "H pp", "s p H", "HH p s", "Hn s"}
}

func allTopologies() []topology { return append(singleSiteTopologies(), multiSiteTopologies()...) }

func (s *simulation) randomFault() (f simFault, length time.Duration) {
	n := s.nodes[s.random.IntN(len(s.nodes))]
	peer := without(s.nodes, n)[s.random.IntN(len(s.nodes)-1)]
	if instant := []simFault{n.keyRotation(), peer.keyRotation(), n.natRestart()}; s.random.IntN(5) == 0 {
		return instant[s.random.IntN(len(instant))], 0
	}
	lasting := []simFault{
		n.uplinkOutage(), n.partition(peer), n.oneWayPartition(peer), n.packetLoss(0.1 + 0.8*s.random.Float64()), n.wireGuardBlocked(),
		n.agentRestart(), n.wireGuardCrash(), n.reboot(), n.diskLoss(), n.presharedKeyLoss(), n.lateWatch(), n.lateAnnotations(),
	}
	longest := []time.Duration{3, 3, 10, 10, 10, 10, 30, 30, 30, 30, 60, 60, 60, 60, 120, 320}[s.random.IntN(16)] * time.Second
	return lasting[s.random.IntN(len(lasting))], s.randomDuration(longest/4, longest)
}

// runRandomFaultScenario injects up to six faults, which may overlap each other and the installation, and verifies that
// the mesh recovers.
func runRandomFaultScenario(s *simulation) {
	if s.random.IntN(3) == 0 {
		s.inject(0, s.randomDuration(0, 20*time.Second), s.slowReadiness())
	}
	at := s.randomDuration(0, 40*time.Second)
	for range s.random.IntN(7) {
		f, length := s.randomFault()
		s.inject(at, length, f)
		at += s.randomDuration(0, []time.Duration{5 * time.Second, 20 * time.Second, length + 5*time.Second}[s.random.IntN(3)])
	}
	s.runFor(s.lastFaultEnd - s.now)
	if !s.keysLost {
		s.verifyRecovery(recoveryLimit)
		return
	}
	s.verifyRecovery(recoveryLimit + keyRecoveryDelay)
	for _, f := range s.flows {
		if outage := f.lastLoss - s.lastFaultEnd; f.from.site == f.to.site && outage > recoveryLimit {
			s.fail("outage: %s lost a packet to %s %.1f s after the last fault, within one site", f.from.name, f.to.name, outage.Seconds())
		}
	}
}

// TestMeshRecoversFromRandomFaults requires that, after the last fault, every pair carries traffic within 15 seconds
// and regains its preshared keys, and that no pair loses the protection of a key that both nodes still have. Traffic
// between sites may take 25 seconds if a node has lost its preshared keys.
func TestMeshRecoversFromRandomFaults(t *testing.T) {
	seeds := 50
	if testscale.Full() {
		seeds = 1000 // forSeeds scales this to 10,000
	}
	forSeeds(t, seeds, allTopologies(), runRandomFaultScenario)
}

func TestSimulationIsDeterministic(t *testing.T) {
	for seed, layout := range allTopologies() {
		var traces [2]bytes.Buffer
		for i := range traces {
			simulate(t, layout, uint64(seed), &traces[i], runRandomFaultScenario)
		}
		if traces[0].Len() == 0 || !bytes.Equal(traces[0].Bytes(), traces[1].Bytes()) {
			t.Errorf("seed %d: got different or empty traces of %d and %d bytes, want identical ones", seed, traces[0].Len(), traces[1].Len())
		}
	}
}

// TestMeshRecoversFromRareFaultSequences replays seeds whose fault sequences are so rare that only long runs find them.
// Changing the simulation changes what each seed does. The mutation tests that rely on these seeds then fail, and a new
// seed must be found with a long run against each mutant.
func TestMeshRecoversFromRareFaultSequences(t *testing.T) {
	layouts := allTopologies()
	for name, seed := range map[string]uint64{
		"stale request": 5792, "generations apart": 9293, "last resort": 2882, "one lane lost": 1267,
		"peer not yet moved": 8645, "colliding resets": 8404, "trial after a handshake": 7375, "crossed first requests": 219,
		"last resort on lane 0": 5347, "keys lost on stalled lanes": 1425, "key unused by the peer": 1473,
		"two rotations in an outage": 9156,
	} {
		for _, timing := range []uint64{0, 1, 2, 7} {
			scenario := func(s *simulation) {
				if timing > 0 { // the same faults, with other jitter
					s.after(0, func() { s.random = rand.New(rand.NewPCG(seed, timing)) })
				}
				runRandomFaultScenario(s)
			}
			if failure := simulate(t, layouts[seed%uint64(len(layouts))], seed, nil, scenario); failure != "" {
				t.Errorf("%s, timing %d: %s", name, timing, failure)
			}
		}
	}
}
