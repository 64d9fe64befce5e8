package observe

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// errRecordingDisabled is returned by Read if flow recording is turned off.
var errRecordingDisabled = errors.New("flow recording is disabled on this node: see flows in the agent's configuration")

// Read passes the records that match q to send, in time order. With q.Follow, it continues with new records until ctx
// is canceled.
func (o *Observer) Read(ctx context.Context, q flow.Query, send func([]flow.Record) error) error {
	matches, err := q.Matcher()
	switch {
	case err != nil:
		return fmt.Errorf("read records: %w", err)
	case o.Memory == 0:
		return errRecordingDisabled
	case o.checkKernelSupport() != nil:
		return o.checkKernelSupport()
	}
	changed := o.recordsAdded.Subscribe()
	defer o.recordsAdded.Unsubscribe(changed)
	positions := o.startPositions(q, matches)
	records := q.Newest(o.readFrom(positions, matches))
	for {
		if err := send(records); err != nil || !q.Follow {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
		records = o.readFrom(positions, matches)
	}
}

// startPositions returns, for each backlog's ring, the position at which reading for q starts.
func (o *Observer) startPositions(q flow.Query, matches flow.Matcher) []uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	var out []uint64
	for _, b := range o.backlogs() {
		b.ring.Flush()
		position := b.ring.Oldest()
		if q.Last > 0 || q.Follow && q.Since.IsZero() {
			position = b.ring.Back(q.Last, func(r *flow.Record) bool { return r.Lost == 0 && matches(r) })
		}
		out = append(out, position)
	}
	return out
}

// readFrom returns the matching records from the given ring positions on, and advances the positions.
func (o *Observer) readFrom(positions []uint64, matches flow.Matcher) (out []flow.Record) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for i, b := range o.backlogs() {
		records, next, missed := b.ring.After(positions[i])
		positions[i] = next
		if missed > 0 {
			records = append(records, flow.Record{Time: time.Now(), Node: o.Node, Verdict: b.verdict, Lost: missed, Cause: causeSlowReader})
		}
		for _, r := range records {
			if matches(&r) {
				out = append(out, r)
			}
		}
	}
	flow.Sort(out)
	return out
}
