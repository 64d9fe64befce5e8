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
