package limiter

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
)

const scanDuration = 10 * time.Millisecond

// slowTable is a fake table whose DeleteByIP takes scanDuration. DeleteByIP returns an error whose text lists the
// batch's addresses, so that each caller can see which batch it joined.
type slowTable struct{ Table }

func (slowTable) DeleteByIP(all []netip.Addr) error {
	err := errors.New(fmt.Sprint(all))
	time.Sleep(scanDuration)
	return err
}

// TestConcurrentDeletionsShareOneScan also checks that no caller joins a scan that has already started, and that a lone
// deletion is not delayed.
func TestConcurrentDeletionsShareOneScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const second, fourth = scanDuration / 2, scanDuration + batchDelay
		var d deletionBatcher
		start := time.Now()
		for _, pod := range []struct {
			address, wantBatch   string
			calledAt, wantScanAt time.Duration
		}{
			{"::1", "[::1]", 0, 0},
			{"::2", "[::2 ::3]", second, second + batchDelay},
			{"::3", "[::2 ::3]", batchDelay, second + batchDelay},
			{"::4", "[::4]", fourth, fourth + batchDelay},
			{"::5", "[::5]", time.Minute, time.Minute},
		} {
			time.AfterFunc(pod.calledAt, func() {
				err := d.delete(slowTable{}, kithtest.Addrs(pod.address))
				if got, want := time.Since(start), pod.wantScanAt+scanDuration; fmt.Sprint(err) != pod.wantBatch || got != want {
					t.Errorf("%s: got batch %v finishing at %s, want %s at %s", pod.address, err, got, pod.wantBatch, want)
				}
			})
		}
		time.Sleep(time.Hour)
	})
}
