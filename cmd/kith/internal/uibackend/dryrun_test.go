package uibackend

import (
	"slices"
	"testing"

	"github.com/kithnet/kith/cmd/kith/internal/impact"
)

func TestDryRunCollapsesChangesOnlyAfterRecordedResults(t *testing.T) {
	changes, recorded := []impact.Change{{}}, []impact.Connection{{}}
	for _, tt := range []struct {
		name   string
		report impact.Report
		want   []bool
	}{
		{"denied", impact.Report{Changes: changes, Denied: recorded}, []bool{false, true}},
		{"allowed", impact.Report{Changes: changes, Allowed: recorded}, []bool{false, true}},
		{"no recorded traffic", impact.Report{Changes: changes}, []bool{false}},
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
