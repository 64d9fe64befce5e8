package agent

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

func TestFirewallProblemWithoutEventIsReportedWithin30Seconds(t *testing.T) {
	for _, checkTime := range []time.Duration{time.Millisecond, 400 * time.Millisecond} {
		var slowest time.Duration
		for offset := time.Duration(0); offset < time.Minute; offset += time.Second {
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(offset)
				ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
				defer cancel()
				broken := time.Now() // just after the first check has read the rules
				check := func() []agentapi.Problem {
					defer time.Sleep(checkTime)
					if time.Now().After(broken) {
						return []agentapi.Problem{{Code: agentapi.CodeFirewallDropsPodTraffic}}
					}
					return nil
				}
				record := func(found []agentapi.Problem) {
					if len(found) > 0 {
						cancel()
					}
				}
				if err := repeatHostFirewallCheck(ctx, check, record, nil, nil); err != nil {
					t.Fatal(err)
				}
				slowest = max(slowest, time.Since(broken))
			})
		}
		if slowest > 30*time.Second {
			t.Errorf("with checks of %s: got the problem after %s, want it within 30s", checkTime, slowest)
		}
	}
}
