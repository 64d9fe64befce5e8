package announce

import (
	"slices"
	"testing"
	"time"
)

func TestPacerOmitsRetransmissionsOnlyInLargeBursts(t *testing.T) {
	var p pacer
	start := time.Unix(0, 0)
	for _, tt := range []struct {
		pods, peers int
		want        []int // announcements sent at each time of the schedule
	}{
		{20, 250, []int{20, 0, 0, 0, 20}},
		{20, 5, []int{20, 20, 20, 20, 20}},
		{1, 250, []int{1, 1, 1, 1, 1}},
		{1, 1000, []int{1, 0, 0, 1, 1}},
	} {
		start = start.Add(time.Minute)
		announcements := slices.Repeat([]outgoingAnnouncement{{queuedAt: start, remainingSends: sendSchedule()}}, tt.pods)
		var got []int
		for _, offset := range sendSchedule() {
			got = append(got, len(p.takeDue(announcements, tt.peers, start.Add(offset))))
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%d pods and %d peers: got %v hints, want %v", tt.pods, tt.peers, got, tt.want)
		}
	}
}
