package controller

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/ruleset"
)

func outsideHost(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}) }

// withWatchedNode runs a test on a node whose counters start at zero.
func withWatchedNode(t *testing.T, test func(*testing.T, *watchedNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := startWatchedNode(t)
		n.table.dumps.Store(0)
		n.queries.Store(0)
		n.judged.Store(0)
		test(t, n)
	})
}

// fromOutsideHosts returns a connection to the local pod from each of count hosts.
func fromOutsideHosts(count int) (all []conntrack.Connection) {
	for i := range count {
		all = append(all, established(outsideHost(i), localIP))
	}
	return all
}

func TestScanEvaluatesOnlyTheConnectionsOfAffectedPods(t *testing.T) {
	forEachEvent(t, map[string]func(*watchedNode){
		"relabeled peer": func(n *watchedNode) { n.putPod(webPod("other", remoteIP)) },
		"orphaned IP":    (*watchedNode).deleteWeb,
	}, func(t *testing.T, n *watchedNode) {
		// The policy denies these hosts, so a scan that evaluated their connections would reset them.
		n.table.set(append(fromOutsideHosts(10), established(remoteIP, localIP))...)
		n.expectAfter(t, 2*testDelay, 2)
	})
}

func TestScanCoversAllRevocationsSinceTheLastOne(t *testing.T) {
	withWatchedNode(t, func(t *testing.T, n *watchedNode) {
		n.table.set(fromOutsideHosts(2)...)
		n.Committed(compile.Revocations{RulesChanged: true, OnlyAffected: true, AffectedIPs: []netip.Addr{outsideHost(0)}})
		time.Sleep(scanDelay / 2)
		n.Committed(compile.Revocations{RulesChanged: true, OnlyAffected: true, AffectedIPs: []netip.Addr{outsideHost(1)}})
		n.expectAfter(t, 2*testDelay, 4)
		n.expectDumpsAfter(t, 0, 1)
	})
}

func TestRecordedDenialsAreLimited(t *testing.T) {
	withWatchedNode(t, func(t *testing.T, n *watchedNode) {
		all := make([]conntrack.Connection, maxDenials+1)
		for i := range all {
			all[i] = established(remoteIP, localIP)
			all[i].Client = netip.AddrPortFrom(remoteIP, uint16(i))
		}
		n.table.set(all...)
		n.deny()
		n.expectAfter(t, 2*testDelay, MaxEnds)
	})
}

func TestUndecidedConnectionIsForgotten(t *testing.T) {
	withWatchedNode(t, func(t *testing.T, n *watchedNode) {
		n.labelsWait.Store(true)
		n.deny()
		time.Sleep(maxUndecided + time.Minute)
		n.change(func(*compile.Compiler) {})
		time.Sleep(time.Minute)
		n.queries.Store(0)
		n.change(func(*compile.Compiler) {})
		time.Sleep(time.Minute)
		if got := n.queries.Load(); got != 0 {
			t.Errorf("got %d queries after a write, want none", got)
		}
	})
}

func TestFlowsOfOneQueryAreLimited(t *testing.T) {
	withWatchedNode(t, func(t *testing.T, n *watchedNode) {
		const batches = 4
		n.table.set(fromOutsideHosts(batches * flowsPerQuery)...)
		for _, pass := range []func(){n.deny, func() { n.change(func(*compile.Compiler) {}) }} { // a scan, and a review
			n.queries.Store(0)
			pass()
			time.Sleep(5 * time.Second)
			if got := n.queries.Load(); got < batches {
				t.Errorf("got %d queries, want at least %d", got, batches)
			}
		}
	})
}

func TestFlowIsEvaluatedOncePerScan(t *testing.T) {
	withWatchedNode(t, func(t *testing.T, n *watchedNode) {
		all := make([]conntrack.Connection, 3*flowsPerQuery)
		for i := range all {
			all[i] = established(remoteIP, localIP)
			all[i].Client = netip.AddrPortFrom(remoteIP, uint16(i))
		}
		n.table.set(all...)
		n.deny()
		time.Sleep(5 * time.Second)
		if got := n.judged.Load(); got != 1 {
			t.Errorf("got %d evaluations, want 1", got)
		}
	})
}

func TestCachedFlowsAreLimited(t *testing.T) {
	withWatchedNode(t, func(t *testing.T, n *watchedNode) {
		e, _ := n.Rules.newEvaluation()
		for i := range maxCachedFlows + 2 {
			if err := e.evaluate(t.Context(), []*denial{{flow: policy.Flow{Source: outsideHost(i), Destination: outsideIP}}}); err != nil {
				t.Fatal(err)
			}
		}
		if got := len(e.findings); got > maxCachedFlows {
			t.Errorf("got %d cached flows, want at most %d", got, maxCachedFlows)
		}
	})
}

func TestScanReadsEachSetOfADomainOnce(t *testing.T) {
	withWatchedNode(t, func(t *testing.T, n *watchedNode) {
		n.allowDomain("*.old.example")
		all := []conntrack.Connection{established(localIP, outsideIP)}
		for i := range 2 * flowsPerQuery {
			all = append(all, established(localIP, outsideHost(i)))
		}
		n.table.set(all...)
		time.Sleep(5 * time.Second)
		if reads, lookups := n.setReads.Load(), n.lookups.Load(); reads != 2 || lookups != 0 {
			t.Errorf("got %d reads of sets and %d lookups, want 2 and 0", reads, lookups)
		}
	})
}

func TestCachedAnswersAreLimited(t *testing.T) {
	full := domainElements{}
	for i := range maxCachedAnswers {
		full[ruleset.ElementChange{Set: "full", Key: ruleset.Key{Low: fmt.Sprint(i)}}] = time.Hour
	}
	e := evaluation{Rules: Rules{DomainElements: func(string) (domainElements, error) { return full, nil }}, learnedSets: map[string]domainElements{}}
	table := compiletest.MemoryTable{Sets: map[string]*ruleset.Set{
		"full": {SetSpec: ruleset.SetSpec{Name: "full"}},
		"next": {SetSpec: ruleset.SetSpec{Name: "next"}, Elements: map[ruleset.Key]ruleset.Value{{Low: "0"}: {}}},
	}}
	for _, set := range []string{"full", "next"} {
		if found, err := e.has(table, ruleset.ElementChange{Set: set, Key: ruleset.Key{Low: "0"}}); !found || err != nil {
			t.Errorf("got %t and error %v in set %s, want true", found, err, set)
		}
	}
	if len(e.learnedSets) != 1 {
		t.Errorf("got %d cached sets, want 1", len(e.learnedSets))
	}
}

// slowConntrack is a table whose dump takes time.
type slowConntrack struct {
	Conntrack
	duration time.Duration
}

func (s slowConntrack) Each(do func(conntrack.Connection, func() conntrack.EntryKey)) error {
	defer time.Sleep(s.duration)
	return s.Conntrack.Each(do)
}

func TestScanIsFollowedByAPause(t *testing.T) {
	for duration, pause := range map[time.Duration]time.Duration{time.Second / 2: 10 * time.Second, 5 * time.Second: maxScanPause} {
		withWatchedNode(t, func(t *testing.T, n *watchedNode) {
			n.mu.Lock()
			n.Conntrack = slowConntrack{n.Conntrack, duration}
			n.mu.Unlock()
			n.deny()
			time.Sleep(scanDelay + duration)
			n.put(admitting("web"))
			n.expectDumpsAfter(t, pause-time.Millisecond, 1)
			n.expectDumpsAfter(t, duration+time.Second, 2)
		})
	}
}

func TestWritesShareReviews(t *testing.T) {
	withWatchedNode(t, func(t *testing.T, n *watchedNode) {
		n.deny()
		time.Sleep(5 * time.Second)
		n.queries.Store(0)
		for range 100 {
			n.change(func(*compile.Compiler) {})
			time.Sleep(minStepPause / 20)
		}
		if got := n.queries.Load(); got > 6 {
			t.Errorf("got %d reviews, want at most 6", got)
		}
	})
}

func TestFailuresAreRetriedSlowly(t *testing.T) {
	forEachEvent(t, map[string]func(*watchedNode){
		"write":        func(n *watchedNode) { n.writeFails.Store(true) },
		"confirmation": func(n *watchedNode) { n.apiDown.Store(true) },
	}, func(t *testing.T, n *watchedNode) {
		n.deny()
		time.Sleep(2 * testDelay)
		n.queries.Store(0)
		n.catchUps.Store(0)
		time.Sleep(10 * retryDelay)
		if got := n.queries.Load() + n.catchUps.Load(); got > 11 {
			t.Errorf("got %d attempts, want at most 11", got)
		}
	})
}

func TestConnectionOfUnregisteredLocalPodIsNotReset(t *testing.T) {
	withWatchedNode(t, func(t *testing.T, n *watchedNode) {
		n.deny()
		time.Sleep(5 * time.Second)
		n.change(func(c *compile.Compiler) { c.DeletePod(identity.PodKey{Namespace: "shop", Name: "db"}) })
		n.expectAfter(t, 10*time.Minute, 0)
		n.Deleting([]netip.Addr{localIP})
		n.expectAfter(t, time.Second, 2)
	})
}
