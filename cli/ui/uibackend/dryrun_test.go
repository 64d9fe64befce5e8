package uibackend

import (
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/cli/diffcmd"
)

func TestDryRunCollapsesChangesOnlyIfAllHaveRecordedResults(t *testing.T) {
	used, unused := diffcmd.Change{Count: new(uint64(1)), Last: new(time.Time)}, diffcmd.Change{Count: new(uint64(0))}
	changes, recorded := []diffcmd.Change{used}, []diffcmd.Connection{{}}
	for _, tt := range []struct {
		name   string
		report diffcmd.DryRunReport
		want   []bool
	}{
		{"denied", diffcmd.DryRunReport{Changes: changes, DeniedConnections: recorded}, []bool{false, true}},
		{"allowed", diffcmd.DryRunReport{Changes: changes, AllowedConnections: recorded}, []bool{false, true}},
		{"no recorded results", diffcmd.DryRunReport{Changes: changes}, []bool{false}},
		{"one change without traffic", diffcmd.DryRunReport{Changes: []diffcmd.Change{used, unused}, AllowedConnections: recorded}, []bool{false, false}},
		{"one change without a count", diffcmd.DryRunReport{Changes: []diffcmd.Change{used, {}}, AllowedConnections: recorded}, []bool{false, false}},
	} {
		var got []bool
		for _, part := range describeDryRun(tt.report).Sections {
			got = append(got, part.Collapsed)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: got the collapsed parts %v, want %v", tt.name, got, tt.want)
		}
	}
}
