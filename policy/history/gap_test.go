package history

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest/testscale"
)

func TestManyBriefRestartsStayBriefAndHideNoOutage(t *testing.T) {
	for seed := range testscale.Seeds(t, 5) {
		r := rand.New(rand.NewPCG(seed, 0))
		h := History{Since: testTime().Add(-Retention)}
		var all, outages []Gap
		for _, slot := range r.Perm(3 * MaxGaps) {
			from := h.Since.Add(time.Duration(slot) * time.Hour)
			g := Gap{Node: fmt.Sprint("node-", r.IntN(3)), Cause: CauseAgentDown, From: from, Until: from.Add(10 * time.Second)}
			if slot%20 < 2 {
				g.Until = from.Add(maxBriefGap + time.Second)
				outages = append(outages, g)
			}
			all = append(all, g)
			var err error
			if h, err = Decode(encode(t, merge(h, History{Gaps: []Gap{g}}, testTime()))); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
		}
		if got := slices.DeleteFunc(slices.Clone(h.Gaps), Gap.IsBrief); !slices.Equal(got, MergeGaps(outages)) {
			t.Fatalf("seed %d: got %d gaps that count, want exactly the %d outages: %v", seed, len(got), len(outages), got)
		}
		for _, g := range all {
			if !slices.ContainsFunc(h.Gaps, func(stored Gap) bool { return stored.Contains(g) }) {
				t.Fatalf("seed %d: the gap %+v is missing", seed, g)
			}
		}
		if got := MergeGaps(h.Gaps, all); !slices.Equal(got, h.Gaps) {
			t.Fatalf("seed %d: got %v from a repeated merge, want %v", seed, got, h.Gaps)
		}
	}
}

func TestRestartsWithoutAPauseAreOneOutage(t *testing.T) {
	first := Gap{Node: "node-1", Cause: CauseAgentDown, From: testTime(), Until: testTime().Add(maxBriefGap)}
	second := first
	second.From, second.Until = first.Until, first.Until.Add(maxBriefGap)
	if got := MergeGaps([]Gap{first, second}); len(got) != 1 || got[0].IsBrief() {
		t.Errorf("got %+v, want one gap that is not brief", got)
	}
}

// A reader that ignores BriefRestarts takes joined restarts for one outage, which would span ten days here.
func TestDistantRestartsStayApartAmongManyOtherGaps(t *testing.T) {
	gapAt := func(cause Cause, after time.Duration) Gap {
		return Gap{Node: "node-1", Cause: cause, From: testTime().Add(after), Until: testTime().Add(after + time.Minute)}
	}
	restarts := []Gap{gapAt(CauseAgentDown, 0), gapAt(CauseAgentDown, 10*day)}
	var losses []Gap
	for i := range time.Duration(MaxGaps) {
		losses = append(losses, gapAt(CauseDenialsLost, i*time.Hour))
	}
	got := slices.DeleteFunc(MergeGaps(restarts, losses), func(g Gap) bool { return g.Cause != CauseAgentDown })
	if want := MergeGaps(restarts); !slices.Equal(got, want) {
		t.Errorf("got the restarts %+v, want %+v", got, want)
	}
}

func TestOnlyGapsOfTheRolloutMoveTheStartOfTheCoverage(t *testing.T) {
	since := testTime().Add(-day)
	gap := func(cause Cause, from, until time.Duration) Gap {
		return Gap{Node: "node-1", Cause: cause, From: since.Add(from), Until: since.Add(until)}
	}
	for name, tt := range map[string]struct {
		gaps      []Gap
		verified  time.Duration
		wantStart time.Duration
		wantGaps  int
	}{
		"late agent":               {[]Gap{gap(CauseAgentDown, -day, time.Hour)}, day, time.Hour, 0},
		"pod of the rollout":       {[]Gap{gap(CauseStopped, 0, time.Hour), gap(CauseAgentDown, time.Minute, 2*time.Hour)}, day, 2 * time.Hour, 0},
		"outage after the rollout": {[]Gap{gap(CauseAgentDown, -day, time.Minute), gap(CauseAgentDown, time.Hour, 2*time.Hour)}, day, time.Minute, 1},
		"node that still lacks it": {[]Gap{gap(CauseNotReporting, 0, time.Hour)}, time.Hour, 0, 1},
		"longer than a rollout":    {[]Gap{gap(CauseAgentDown, -day, maxRolloutTime+time.Second)}, day, 0, 1},
		"crash":                    {[]Gap{gap(CauseAgentCrashed, 0, time.Minute)}, day, 0, 1},
		"lost events":              {[]Gap{gap(CauseEventsLost, 0, time.Minute)}, day, 0, 1},
	} {
		got := History{Since: since, CompleteUntil: since.Add(tt.verified), NextCheck: testTime(), Gaps: tt.gaps}.Coverage(testTime())
		if start := got.Since.Sub(since); start != tt.wantStart || len(got.Gaps) != tt.wantGaps {
			t.Errorf("%s: got a start after %v and %d gaps, want %v and %d", name, start, len(got.Gaps), tt.wantStart, tt.wantGaps)
		}
	}
}
