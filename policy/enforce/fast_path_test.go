package enforce

import (
	"errors"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/internal/fastpath"
	"github.com/kithnet/kith/policy/ruleset"
)

const testMask fastpath.Mask = 0xf0

// fastPathNode is a test node with the fast path enabled, and fake Drain and ClearStamps functions.
type fastPathNode struct {
	*testNode
	clearCalls  atomic.Int64
	drainTime   atomic.Int64 // duration of Drain, in nanoseconds
	clearErr    atomic.Pointer[error]
	changeCount uint32
}

const fakeClearDuration = time.Second

func newFastPathNode(t *testing.T, remaining ...uint32) *fastPathNode {
	tr := &fastPathNode{testNode: &testNode{t: t, node: "n2", table: &memoryTable{externalChanges: make(chan struct{})}}}
	tr.policy.Name = "none"
	tr.options.FastPath = FastPath{
		Mask: uint32(testMask),
		Drain: func() error {
			time.Sleep(time.Duration(tr.drainTime.Load()))
			return nil
		},
		ClearStamps: func(uint32) ([]uint32, error) {
			if err := tr.clearErr.Load(); err != nil {
				return nil, *err
			}
			tr.clearCalls.Add(1)
			time.Sleep(fakeClearDuration)
			return remaining, nil
		},
	}
	tr.restart()
	t.Cleanup(func() {
		tr.stop()
		time.Sleep(time.Hour) // let the background goroutine that drains and clears finish
	})
	return tr
}

func (n *fastPathNode) changeRuleset() {
	n.changeCount++
	rate := 100 + n.changeCount
	n.enforcer.Update(func(c *compile.Compiler) { c.SetPodRateLimit(rate) })
}

func (n *fastPathNode) expectGenerationAfter(d time.Duration, want fastpath.Generation, when string) {
	n.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	have, _ := n.table.Read(n.t.Context())
	if got := testMask.CurrentGeneration(have); got != want {
		n.t.Fatalf("%s: generation %d, want %d", when, got, want)
	}
}

func TestEveryWriteSuspendsTheFastPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newFastPathNode(t)
		tr.expectGenerationAfter(time.Hour, 0, "before the input is complete")
		tr.syncInput()
		tr.expectGenerationAfter(resumeQuietPeriod+fakeClearDuration-1, 0, "while stamps are cleared")
		tr.expectGenerationAfter(1, 1, "after that")
		tr.enforcer.Update(func(*compile.Compiler) {})
		tr.expectGenerationAfter(0, 1, "after an update that changes nothing")
		tr.enforcer.Update(func(c *compile.Compiler) {
			c.SetConfirmedMTUs([]ruleset.ConfirmedMTU{{Address: netip.MustParseAddr("192.0.2.1"), Size: 1400}})
		})
		tr.expectGenerationAfter(0, 1, "after a change of a path MTU")
		if tr.enforcer.Resync(t.Context()) {
			t.Error("the fast path's rules count as a change by another process")
		}
		tr.expectGenerationAfter(0, 1, "after a comparison")
		for range 20 {
			tr.changeRuleset()
			tr.expectGenerationAfter(resumeQuietPeriod/2, 0, "during a burst of changes")
		}
		tr.expectGenerationAfter(resumeQuietPeriod/2, 2, "after the burst")

		tr.drainTime.Store(int64(resumeQuietPeriod / 2))
		tr.changeRuleset()
		tr.expectGenerationAfter(resumeQuietPeriod+1, 0, "while packets drain")
		tr.changeRuleset()
		tr.expectGenerationAfter(resumeQuietPeriod, 0, "after a change during the drain")
		tr.expectGenerationAfter(resumeQuietPeriod/2, 3, "after a second drain")
	})
}

func TestConntrackMarkGenerationsAreReusedAfterClearing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newFastPathNode(t, testMask.Stamp(3), testMask.Stamp(7))
		tr.syncInput()
		tr.expectGenerationAfter(resumeQuietPeriod+fakeClearDuration, 1, "at first")
		for _, g := range []fastpath.Generation{2, 4, 5, 6} {
			tr.changeRuleset()
			tr.expectGenerationAfter(resumeQuietPeriod, g, "with generations 3 and 7 still in use")
		}
		tr.changeRuleset()
		tr.expectGenerationAfter(clearIntervalFactor*fakeClearDuration/2, 0, "soon after the last clearing")
		tr.expectGenerationAfter(clearIntervalFactor*fakeClearDuration/2+fakeClearDuration, 1, "after the next clearing")
		if n := tr.clearCalls.Load(); n != 2 {
			t.Errorf("stamps were cleared %d times, want twice", n)
		}
	})
}

func TestFastPathStaysSuspendedWithoutFreeGeneration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newFastPathNode(t)
		tr.clearErr.Store(new(errors.New("no conntrack")))
		tr.syncInput()
		tr.expectGenerationAfter(time.Hour, 0, "while stamps cannot be cleared")
		tr.clearErr.Store(nil)
		tr.expectGenerationAfter(resumeRetryDelay+fakeClearDuration, 1, "after the retry")

		var all []uint32
		for g := range testMask.MaxGeneration() {
			all = append(all, testMask.Stamp(g+1))
		}
		full := newFastPathNode(t, all...)
		full.syncInput()
		full.expectGenerationAfter(time.Hour, 0, "while every generation is in use")
	})
}

// TestExternalTableChangeInvalidatesFastPathConnections checks that any change by another process starts a new fast
// path generation, because denied connections may have been marked as accepted while the rules were wrong.
func TestExternalTableChangeInvalidatesFastPathConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newFastPathNode(t)
		tr.syncInput()
		tr.expectGenerationAfter(resumeQuietPeriod+fakeClearDuration, 1, "at first")
		tr.table.externalChanges <- struct{}{}
		tr.expectGenerationAfter(0, 0, "after a change that was undone at once")
		tr.expectGenerationAfter(resumeQuietPeriod, 2, "after that")

		flush := ruleset.Transaction{SetRules: []ruleset.Chain{{ChainSpec: ruleset.ChainSpec{Name: "receivers"}}}}
		if err := tr.table.Apply(t.Context(), flush); err != nil {
			t.Fatal(err)
		}
		tr.enforcer.Resync(t.Context())
		tr.expectGenerationAfter(0, 0, "after a change that only a comparison found")
		tr.expectGenerationAfter(resumeQuietPeriod, 3, "after that")

		tr.restart()
		tr.expectGenerationAfter(time.Hour, 3, "after a restart without an API server")
		tr.table.externalChanges <- struct{}{}
		tr.expectGenerationAfter(time.Hour, 0, "after a change without an API server")
	})
}

func TestFastPathIsSuspendedWhenDisabledInConfig(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newFastPathNode(t)
		tr.syncInput()
		tr.expectGenerationAfter(resumeQuietPeriod+fakeClearDuration, 1, "at first")
		tr.options.FastPath = FastPath{}
		tr.restart()
		tr.syncInput()
		tr.expectGenerationAfter(time.Hour, 0, "with policy.offload off")
	})
}
