package uibackend

import (
	"testing"
	"time"

	"github.com/kithnet/kith/cli/ui"
	"github.com/kithnet/kith/policy/flow"
)

func TestDenialIsSupersededOnlyByALaterVerdict(t *testing.T) {
	denied, allowed := ui.HistoryEntry{Verdict: flow.Denied}, ui.HistoryEntry{Verdict: flow.Allowed}
	audited := ui.HistoryEntry{Verdict: flow.Allowed, Audit: &flow.Audit{Verdict: flow.Denied}}
	for _, c := range []struct {
		name           string
		older, newer   ui.HistoryEntry
		hoursLater     time.Duration
		wantSuperseded [2]bool
	}{
		{"denied after allowed", allowed, denied, 1, [2]bool{true, false}},
		{"allowed soon after denied", denied, allowed, 5, [2]bool{false, true}},
		{"allowed long after denied", denied, allowed, 7, [2]bool{true, false}},
		{"allowed soon after an audit denial", audited, allowed, 1, [2]bool{false, true}},
		{"first allowed after an audit denial", audited, ui.HistoryEntry{Verdict: flow.Allowed, FirstSeen: audited.Time.Add(time.Minute)}, 1, [2]bool{true, false}},
		{"another direction", denied, ui.HistoryEntry{Verdict: flow.Allowed, End: flow.Egress}, 7, [2]bool{}},
	} {
		c.newer.Time = c.older.Time.Add(c.hoursLater * time.Hour)
		entries := []ui.HistoryEntry{c.older, c.newer}
		markSuperseded(entries)
		if got := [2]bool{entries[0].Superseded, entries[1].Superseded}; got != c.wantSuperseded {
			t.Errorf("%s: got %v, want %v", c.name, got, c.wantSuperseded)
		}
	}
}
