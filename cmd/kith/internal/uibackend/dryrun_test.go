package uibackend

import (
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/cmd/kith/internal/impact"
)

func TestDryRunCollapsesChangesOnlyIfAllHaveRecordedResults(t *testing.T) {
	used, unused := impact.Change{Count: new(uint64(1)), Last: new(time.Time)}, impact.Change{Count: new(uint64(0))}
	changes, recorded := []impact.Change{used}, []impact.Connection{{}}
	for _, tt := range []struct {
		name   string
		report impact.Report
		want   []bool
	}{
		{"denied", impact.Report{Changes: changes, Denied: recorded}, []bool{false, true}},
		{"allowed", impact.Report{Changes: changes, Allowed: recorded}, []bool{false, true}},
		{"no recorded results", impact.Report{Changes: changes}, []bool{false}},
		{"one change without traffic", impact.Report{Changes: []impact.Change{used, unused}, Allowed: recorded}, []bool{false, false}},
		{"one change without a count", impact.Report{Changes: []impact.Change{used, {}}, Allowed: recorded}, []bool{false, false}},
	} {
		var got []bool
		for _, part := range describeDryRun(tt.report).Parts {
			got = append(got, part.Collapsed)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: got the collapsed parts %v, want %v", tt.name, got, tt.want)
		}
	}
}
