package podrange

import (
	"net/netip"
	"strings"
	"testing"
	"time"
)

func TestOnlyLastingDropsAreAProblem(t *testing.T) {
	host, start := netip.MustParseAddr("10.244.77.5"), time.Now()
	var drops DropTracker
	for _, step := range []struct {
		name            string
		now, lastDrop   time.Duration
		hasRoute, wants bool
	}{
		{name: "first drop"},
		{name: "short series", now: time.Minute, lastDrop: 5 * time.Second},
		{name: "lasting drops", now: 2 * time.Minute, lastDrop: 2 * time.Minute, wants: true},
		{name: "route added", now: 2 * time.Minute, lastDrop: 2 * time.Minute, hasRoute: true},
		{name: "recent drops", now: 6 * time.Minute, lastDrop: 2 * time.Minute, wants: true},
		{name: "expired", now: 7 * time.Minute, lastDrop: 2 * time.Minute},
		{name: "first drop of a new series", now: 8 * time.Minute, lastDrop: 8 * time.Minute},
	} {
		read := func() map[netip.Addr]time.Duration {
			return map[netip.Addr]time.Duration{host: step.now - step.lastDrop}
		}
		got := drops.Problems(start.Add(step.now), read, func(netip.Addr) bool { return !step.hasRoute })
		if namesHost := len(got) == 1 && strings.Contains(got[0].Detail, host.String()); namesHost != step.wants {
			t.Errorf("%s: got %v, want a problem that names the host: %t", step.name, got, step.wants)
		}
	}
}
