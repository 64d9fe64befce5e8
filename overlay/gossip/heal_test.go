package gossip

import (
	"flag"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
)

var memberCount = flag.String("members", os.Getenv("KITH_MEMBERS"), "`number` of members; also enforces time limits, which needs an idle machine")

// clusterSize returns the number of members for a test, and whether to enforce its time limits. Setting
// -members overrides the number and enforces the limits, which needs a dedicated machine.
func clusterSize(t *testing.T, defaultCount int) (members int, strict bool) {
	t.Helper()
	text := *memberCount
	if text == "" {
		return defaultCount, false
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 4 || n > 250 {
		t.Fatalf("-members=%s: want a number from 4 to 250", text)
	}
	return n, true
}

// startAll starts count members with the given intervals, where zero selects the production defaults. Each member knows
// all seed addresses and signing keys, as a real agent does from the Node list.
func (c *testCluster) startAll(count int, intervals Intervals) {
	c.t.Helper()
	seeds := map[string][]netip.AddrPort{}
	var names []string
	for n := range count {
		names = append(names, fmt.Sprintf("m%03d", n))
		seeds[names[n]] = []netip.AddrPort{netip.AddrPortFrom(netip.MustParseAddr(c.addr(n+1)), testPort)}
	}
	var configs []Config
	for n, name := range names {
		config := c.config(name, n+1)
		config.Intervals, config.Verifier = intervals, newTestVerifier(names...)
		configs = append(configs, config)
	}
	for _, config := range configs {
		c.startWith(config).SetSeeds(seeds)
	}
}

// awaitConvergence waits until every member sees all others alive, and returns how long that took.
func (c *testCluster) awaitConvergence() time.Duration {
	c.t.Helper()
	start := time.Now()
	for end := start.Add(2 * testTimeout); ; time.Sleep(20 * time.Millisecond) {
		missing := 0
		for _, m := range c.members {
			missing += len(c.members) - m.memberTable.aliveCount()
		}
		if missing == 0 {
			return time.Since(start)
		}
		if time.Now().After(end) {
			c.t.Fatalf("after %s %d views of %d×%d are missing", time.Since(start), missing, len(c.members), len(c.members))
		}
	}
}

func checkDuration(t *testing.T, what string, elapsed, limit time.Duration, strict bool) {
	t.Helper()
	t.Logf("%s: %s", what, elapsed.Round(10*time.Millisecond))
	if strict && elapsed > limit {
		t.Errorf("%s took %s, more than %s", what, elapsed, limit)
	}
}

// TestMembersConvergeAfterMassJoin starts all members at once on a lossy network, and checks that they all find each
// other.
func TestMembersConvergeAfterMassJoin(t *testing.T) { runMassJoin(t, 20) }

func runMassJoin(t *testing.T, defaultCount int) {
	t.Helper()
	count, strict := clusterSize(t, defaultCount)
	c := newTestCluster(t, 60)
	c.network.setLossRate(0.05)
	c.startAll(count, Intervals{})
	checkDuration(t, fmt.Sprintf("full view of %d members", count), c.awaitConvergence(), 5*time.Second, strict)
}

// TestLiveMemberIsFoundAtNewAddress restarts a member at a new address before it is declared dead. Its new claim
// (signed endpoint advertisement) must be accepted so that the tunnel can move, and gossip must eventually report the
// member alive at the new address.
func TestLiveMemberIsFoundAtNewAddress(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 62)
	a := c.start("a", 1)
	b := c.start("b", 2)
	c.awaitAllMemberLists("ab")
	b.stop()
	moved := c.config("b", 3)
	moved.Record = newTestSigner("b").signedRecord(2, c.addr(3))
	c.startWith(moved)
	kithtest.Eventually(t, "a knows b's new claim", func() bool { return a.storedClaimEpoch("b") == 2 })
	kithtest.Eventually(t, "a sees b alive at its new address", func() bool {
		for _, m := range a.Members() {
			if m.Name == "b" {
				return m.Alive && m.Address.Addr().String() == c.addr(3)
			}
		}
		return false
	})
}
