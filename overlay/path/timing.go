package path

import (
	"slices"
	"time"
)

const (
	// maxTimeoutFactor limits the timeout of a slow path, as a multiple of Config.Timeout.
	maxTimeoutFactor = 15
	// lateResponseTimeouts is how long a late response is accepted, as a multiple of Config.Timeout.
	lateResponseTimeouts = 2 * maxTimeoutFactor
	// roundTripWindow is the number of round trips that the timeout follows.
	roundTripWindow = 6
	// pathsPerBatch is the number of paths whose periodic probes are sent together. Waking the agent costs more than
	// sending a probe.
	pathsPerBatch = 8
)

// timing decides when the probes of one path are due, and how long they wait for a response.
type timing struct {
	config *Config
	// batch is any time at which the periodic probes of the path's batch are due.
	batch        time.Time
	roundTrips   [roundTripWindow]time.Duration // the newest first
	lastMeasured time.Time
}

// observe records the round trip of a response, late or not. Responses that arrive together count once, because one
// pause has delayed them all.
func (t *timing) observe(now, sentAt time.Time) {
	if now.Sub(t.lastMeasured) >= t.config.Timeout/4 {
		copy(t.roundTrips[1:], t.roundTrips[:])
		t.roundTrips[0], t.lastMeasured = 0, now
	}
	t.roundTrips[0] = max(t.roundTrips[0], now.Sub(sentAt))
}

// timeout returns twice the second longest recent round trip, and at least Config.Timeout. Unlike the mean and variance
// of RFC 6298, that ignores a single outlier. WireGuard holds probes back during a handshake, and such a pause must not
// delay the detection of the next failure.
func (t *timing) timeout() time.Duration {
	sorted := t.roundTrips
	slices.Sort(sorted[:])
	return min(max(2*sorted[roundTripWindow-2], t.config.Timeout), maxTimeoutFactor*t.config.Timeout)
}

// lastTickWithin returns the last time within wait from now that is a whole number of probe intervals from origin.
func (t *timing) lastTickWithin(now time.Time, wait time.Duration, origin time.Time) time.Time {
	interval := t.config.Interval
	if wait < interval {
		return now.Add(wait)
	}
	end := now.Add(wait + interval/100) // a timer may fire just before its tick
	return end.Add(-(end.Sub(origin)%interval + interval) % interval)
}

// assignBatches spreads batches of paths over the probe interval. A single batch is due when the agent's other periodic
// tasks are (see task.AfterAligned). A larger mesh must not follow the wall clock, because all nodes would then probe
// the same node at once, and overflow its socket buffer.
func (t *Table) assignBatches() {
	batches := (len(t.sorted) + pathsPerBatch - 1) / pathsPerBatch
	origin := time.Unix(0, 0)
	if batches > 1 {
		origin = t.sorted[0].firstProbe
	}
	for i, ps := range t.sorted {
		ps.timing.batch = origin.Add(t.config.Interval * time.Duration(i/pathsPerBatch) / time.Duration(batches))
	}
}
