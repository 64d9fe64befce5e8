//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/window"
)

// checkEstablishedConnections checks that a label change blocks an established TCP connection, even one on the fast
// path, which skips policy evaluation. The connection must resume after the change is reverted, which shows that it was
// blocked and not reset.
func (ff *flowFixture) checkEstablishedConnections(ctx context.Context) {
	nodes := sharedCluster.Members[:2]
	conns := ff.openConnections(nodes)
	defer stopFlows(conns)
	var closing, opening []time.Duration
	for range revocationRounds {
		ff.awaitAllowedDelivery(conns, waitTimeout)
		ff.awaitFastPath(nodes[0].Name, len(conns)/2)
		for _, role := range []string{"stranger", "friend"} {
			for _, n := range nodes {
				ff.setRole(ctx, ff.podNames[ff.podsByRole["friend"][n.Name]], role)
			}
			answered := time.Now()
			for _, c := range conns {
				c.ResetStats(answered)
			}
			for _, c := range conns {
				ff.awaitFlowState(c, role == "friend")
				seen := c.Stats()
				if role == "friend" {
					opening = append(opening, seen.FirstArrival.Sub(answered))
				} else if elapsed := max(0, seen.LastDeliveredSentAt.Sub(answered)); seen.Delivered > 0 && elapsed > maxPropagationDelay {
					ff.Errorf("%s: %s: data sent up to %s after the change was delivered", c.description, c.Flow, elapsed)
				} else if seen.Delivered > 0 {
					closing = append(closing, elapsed)
				} else {
					closing = append(closing, 0)
				}
			}
		}
	}
	ff.Logf("%d open connections: blocked after %s, resumed after %s", len(conns), window.PercentilesOf(closing), window.PercentilesOf(opening))
}

// awaitFastPath waits until at least want TCP connections on a node use the fast path, that is, have the conntrack mark
// that the fast_path chain currently accepts.
func (ff *flowFixture) awaitFastPath(node string, want int) {
	ff.Helper()
	stampRule := regexp.MustCompile(`ct mark (0x[0-9a-f]+)`)
	for start := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		rules, err := sharedCluster.ExecOutput(node, "nft", "list", "chain", "inet", "kith", "fast_path")
		fixture.MustDo(ff, "list the fast path", err)
		all, err := sharedCluster.ExecOutput(node, "conntrack", "-L", "-p", "tcp")
		fixture.MustDo(ff, "list connections", err)
		if m := stampRule.FindStringSubmatch(rules); m != nil {
			stamp, err := strconv.ParseUint(m[1], 0, 32)
			fixture.MustDo(ff, "parse the stamp", err)
			if n := strings.Count(all, fmt.Sprintf(" mark=%d ", stamp)); n >= want {
				ff.Logf("%d connections on %s use the fast path", n, node)
				return
			}
		}
		if time.Since(start) > 5*time.Minute {
			ff.Fatalf("fewer than %d connections on %s use the fast path:\n%s\n%s", want, node, rules, all)
		}
	}
}
