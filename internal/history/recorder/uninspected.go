package recorder

import (
	"context"
	"time"

	"github.com/kithnet/kith/internal/history"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/observe"
)

// uninspectedOpenTime is how long a connection must stay open after DNS inspection has started to count as long-lived.
const uninspectedOpenTime = 10 * time.Second

// recordUninspected marks the external connections that outlast the start of DNS inspection as long-lived, until ctx is
// canceled. A domain rule would cut these connections, because the agent never saw their DNS answers. RecordOpen would
// mark them only after history.LongLivedAfter, by which time a user may have previewed and applied such a rule.
func (r *Recorder) recordUninspected(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.InspectionStarted:
		}
		// The delay between the two scans also limits the rate of scans while many pods start.
		if open := r.scanUnnamed(ctx, nil); sleep(ctx, uninspectedOpenTime) && len(open) > 0 {
			r.scanUnnamed(ctx, open)
		}
	}
}

// scanUnnamed returns the open TCP connections to external IPs without a domain name, and records those that are also
// in openBefore.
func (r *Recorder) scanUnnamed(ctx context.Context, openBefore map[flow.Connection]bool) map[flow.Connection]bool {
	open := map[flow.Connection]bool{}
	err := r.ScanOpen(ctx, func(all []observe.Observation) {
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, o := range all {
			if o.End != flow.Egress || o.Protocol != "TCP" || !o.Answered || endpointOf(o.Destination, o.Cluster).Kind != history.KindExternal {
				continue
			}
			if open[o.Connection] = true; !openBefore[o.Connection] {
				continue
			}
			if e, ok := r.entryOf(o); ok {
				e.LongLived = true
				r.record(e, fromScan)
			}
		}
	})
	if err != nil && ctx.Err() == nil {
		r.Log.Warn("failed to list the open connections for the traffic history", "error", err)
		r.Lost(flow.Allowed)
	}
	return open
}
