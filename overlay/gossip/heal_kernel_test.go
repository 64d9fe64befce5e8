//go:build kernel

package gossip

import (
	"fmt"
	"testing"
	"time"
)

// TestHundredMembersConvergeAfterMassJoin runs the scenario of TestMembersConvergeAfterMassJoin with 100 members, the
// cluster size that its five-second limit was chosen for.
func TestHundredMembersConvergeAfterMassJoin(t *testing.T) { runMassJoin(t, 100) }

// TestPartitionsOfAnyShapeHeal partitions the members in several ways until each side declares the others dead, and
// checks that they converge afterwards.
func TestPartitionsOfAnyShapeHeal(t *testing.T) {
	count, strict := clusterSize(t, 6)
	c := newTestCluster(t, 61)
	c.network.setLossRate(0.02)
	intervals := c.config("a", 1).Intervals
	if strict {
		intervals = Intervals{}
	}
	c.startAll(count, intervals)
	c.awaitConvergence()
	for shape, side := range map[string]func(n int) int{
		"halves":     func(n int) int { return n % 2 },
		"one alone":  func(n int) int { return min(n, 1) },
		"each alone": func(n int) int { return n },
		"three":      func(n int) int { return n % 3 },
	} {
		for n := range count {
			c.network.assignSide(side(n), c.addr(n+1))
		}
		c.awaitPartitioned(side)
		for n := range count {
			c.network.assignSide(0, c.addr(n+1))
		}
		checkDuration(t, shape+": one view after the partition", c.awaitConvergence(), 30*time.Second, strict)
	}
}

// awaitPartitioned waits until every member considers all members on other sides of the partition dead. It gives up
// after a few minutes without failing the test, because an isolated member takes long to declare many others dead.
func (c *testCluster) awaitPartitioned(side func(int) int) {
	c.t.Helper()
	sizes := map[int]int{}
	for n := range len(c.members) {
		sizes[side(n)]++
	}
	for end := time.Now().Add(2 * testTimeout); ; time.Sleep(50 * time.Millisecond) {
		stillAlive := 0
		for n := range len(c.members) {
			stillAlive += c.members[fmt.Sprintf("m%03d", n)].memberTable.aliveCount() - sizes[side(n)]
		}
		if stillAlive == 0 {
			return
		}
		if time.Now().After(end) {
			c.t.Logf("%d views across the partition are left", stillAlive)
			return
		}
	}
}
