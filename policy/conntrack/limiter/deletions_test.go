package limiter

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/kithtest"
)

const walkTakes = 10 * time.Millisecond

// slowTable makes DeleteOf take scanDuration and return its addresses as the error, so that a caller can identify the
// batch that it joined.
type slowTable struct{ Table }

func (slowTable) DeleteOf(all []netip.Addr) error {
	err := errors.New(fmt.Sprint(all))
	time.Sleep(walkTakes)
	return err
}

// TestConcurrentDeletionsShareOneScan also checks that no caller joins a scan that has already started, and that a lone
// deletion is not delayed.
func TestPodsThatGoTogetherShareAWalk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const second, fourth = walkTakes / 2, walkTakes + gatherFor
		var d deletions
		began := time.Now()
		for _, pod := range []struct {
			address, walk string
			comes, begins time.Duration
		}{
			{"::1", "[::1]", 0, 0},
			{"::2", "[::2 ::3]", second, second + gatherFor},
			{"::3", "[::2 ::3]", gatherFor, second + gatherFor},
			{"::4", "[::4]", fourth, fourth + gatherFor},
			{"::5", "[::5]", time.Minute, time.Minute},
		} {
			time.AfterFunc(pod.comes, func() {
				err := d.delete(slowTable{}, kithtest.Addrs(pod.address))
				if got, want := time.Since(began), pod.begins+walkTakes; fmt.Sprint(err) != pod.walk || got != want {
					t.Errorf("%s: walk %v ends at %s, want %s at %s", pod.address, err, got, pod.walk, want)
				}
			})
		}
		time.Sleep(time.Hour)
	})
}
