//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/kithnet/kith/e2e/window"
)

// checkEstablishedConnections checks that a label change blocks an established connection, even on the fast path. The
// connection must resume after the change is reverted, which shows that nothing reset it.
func (w *windows) connectionsCut(ctx context.Context) {
	nodes := shared.Members[:2]
	conns := w.connections(nodes)
	defer stop(conns)
	var closing, opening []time.Duration
	for range windowCuts {
		w.reached(conns, patience)
		w.awaitFastPath(nodes[0].Name, len(conns)/2)
		for _, role := range []string{"stranger", "friend"} {
			for _, n := range nodes {
				w.relabel(ctx, w.names[w.peers["friend"][n.Name]], role)
			}
			answered := time.Now()
			for _, c := range conns {
				c.Mark(answered)
			}
			for _, c := range conns {
				w.awaitState(c, role == "friend")
				seen := c.Count()
				if role == "friend" {
					opening = append(opening, seen.First.Sub(answered))
				} else if took := max(0, seen.LastSent.Sub(answered)); seen.Delivered > 0 && took > settled {
					w.Errorf("%s: %s: what was sent until %s after the change was delivered", c.kind, c.Flow, took)
				} else if seen.Delivered > 0 {
					closing = append(closing, took)
				} else {
					closing = append(closing, 0)
				}
			}
		}
	}
	w.Logf("%d open connections: cut after %s, gone on after %s", len(conns), window.SpreadOf(closing), window.SpreadOf(opening))
}

// awaitFastPath waits until at least want TCP connections on a node have the current fast path stamp.
func (w *windows) awaitFastPath(node string, want int) {
	w.Helper()
	stampRule := regexp.MustCompile(`ct mark (0x[0-9a-f]+)`)
	for began := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		rules, err := shared.ExecRun(node, "nft", "list", "chain", "inet", "kith", "fast_path")
		w.must("list the fast path", err)
		all, err := shared.ExecRun(node, "conntrack", "-L", "-p", "tcp")
		w.must("list connections", err)
		if m := stampRule.FindStringSubmatch(rules); m != nil {
			stamp, err := strconv.ParseUint(m[1], 0, 32)
			w.must("parse the stamp", err)
			if n := strings.Count(all, fmt.Sprintf(" mark=%d ", stamp)); n >= want {
				w.Logf("%d connections on %s use the fast path", n, node)
				return
			}
		}
		if time.Since(began) > 5*time.Minute {
			w.Fatalf("fewer than %d connections on %s use the fast path:\n%s\n%s", want, node, rules, all)
		}
	}
}
