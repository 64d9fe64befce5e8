package observe

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// TestFollowAccountsForEveryDenial runs a prompt and a blocked follower, which both start after the first denials. Each
// must get every denial once, as a record or as a loss, including the repeats that are being merged when it stops.
func TestFollowAccountsForEveryDenial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, k := startObserver(t, newShopCompiler())
		o.denied.ring = flow.NewRing(2<<20 + 100<<10) // about 100 records
		var sent uint64
		deny := func(firstPort, ports int) {
			for port := range ports {
				k.sendDenied(deniedPacket(flow.Ingress, "10.244.1.5:4000", fmt.Sprint("10.244.2.7:", firstPort+port)))
				sent++
			}
			time.Sleep(time.Second)
		}
		deny(1, 10)
		ctx, stop := context.WithCancel(t.Context())
		var recorded, lost [2]uint64
		for i := range 2 {
			go func() {
				err := o.Follow(ctx, flow.Subscription{Verdict: flow.Denied}, func(records []flow.Record) {
					for _, r := range records {
						recorded[i], lost[i] = recorded[i]+r.Count, lost[i]+r.Lost
					}
					if i == 1 {
						<-ctx.Done()
					}
				})
				if err != nil {
					t.Error(err)
				}
			}()
		}
		for batch := range 4 {
			deny(100*(batch+1), 50)
		}
		deny(400, 1)
		stop()
		synctest.Wait()
		if recorded[0] != sent || lost[0] != 0 {
			t.Errorf("prompt follower: got %d records and %d lost, want %d and 0", recorded[0], lost[0], sent)
		}
		if recorded[1]+lost[1] != sent || lost[1] == 0 {
			t.Errorf("blocked follower: got %d records and %d lost, want %d in all and some lost", recorded[1], lost[1], sent)
		}
	})
}
