package install

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/cli/status"
)

func TestAwaitPausesLongerAfterQueryingMoreAgents(t *testing.T) {
	for agents, want := range map[int]time.Duration{3: 0, 1000: 20 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			start, checks := time.Now(), []status.PendingCheck{{Kind: status.AgentCheck, Node: "a"}}
			err := Installer{Out: io.Discard, StepTimeout: time.Minute}.await(t.Context(), func() (waitState, error) {
				state := waitState{checks: checks, queriedAgents: agents}
				checks = nil
				return state, nil
			})
			if got := time.Since(start).Truncate(time.Second); err != nil || got != want {
				t.Errorf("%d agents: got error %v after %s, want success after %s", agents, err, got, want)
			}
		})
	}
}
