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
	if err != nil {
		return fmt.Errorf("read records: %w", err)
	}
	if err := o.checkRecording(); err != nil {
		return err
	}
	changed := o.recordsAdded.Subscribe()
	defer o.recordsAdded.Unsubscribe(changed)
	if q.Follow {
		defer o.startFollowing(o.backlogsFor(q))()
	}
	o.drainInto(ctx, o.backlogsFor(q))
	positions := o.startPositions(q, matches)
	records := q.Newest(o.readFrom(o.backlogsFor(q), positions, matches))
	if q.Coverage {
		records = o.withCoverage(ctx, records, matches)
	}
	for {
		if err := send(records); err != nil || !q.Follow {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
		records = o.readFrom(o.backlogsFor(q), positions, matches)
	}
}

// Follow calls handle with every selected record since the Observer was created, in batches, until ctx is canceled.
// It then calls handle once more, with the repeats that were still being merged. Follow returns an error at once if
// this node records no flows.
//
// handle runs on the caller's goroutine and may block, which delays neither the Observer nor other readers. Records
// that are evicted meanwhile are reported by a loss record, like all other losses. A record is passed once, usually
// before its connection ends and therefore without FinalStats. Its pointer fields are shared and must not be modified.
func (o *Observer) Follow(ctx context.Context, s flow.Subscription, handle func([]flow.Record)) error {
	if err := o.checkRecording(); err != nil {
		return err
	}
	backlogs := o.backlogsWith(s.Verdict)
	if s.Firewall {
		backlogs = append(backlogs, o.firewall...)
	}
	changed := o.recordsAdded.Subscribe()
	defer o.recordsAdded.Unsubscribe(changed)
	defer o.startFollowing(backlogs)()
	o.drainInto(ctx, backlogs)
	positions := make([]uint64, len(backlogs))
	for stopped := false; !stopped; {
		select {
		case <-changed:
		case <-ctx.Done():
			stopped = true
			o.flushRepeats(backlogs)
		}
		if records := o.readFrom(backlogs, positions, func(*flow.Record) bool { return true }); len(records) > 0 {
			handle(records)
		}
	}
	return nil
}

// checkRecording returns an error if this node records no flows.
func (o *Observer) checkRecording() error {
	if o.Memory == 0 {
		return errRecordingDisabled
	}
	return o.checkKernelSupport()
}

func (o *Observer) flushRepeats(backlogs []*backlog) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, b := range backlogs {
		b.ring.Flush()
	}
}

// startPositions returns, for each backlog's ring, the position at which reading for q starts.
func (o *Observer) startPositions(q flow.Query, matches flow.Matcher) []uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	var out []uint64
	for _, b := range o.backlogsFor(q) {
		b.ring.Flush()
		position := b.ring.OldestPosition()
		if q.Last > 0 || q.Follow && q.Since.IsZero() {
			position = b.ring.PositionOfLast(q.Last, func(r *flow.Record) bool { return r.Lost == 0 && matches(r) })
		}
		out = append(out, position)
	}
	return out
}

// readFrom returns the matching records from the given positions in the backlogs' rings on, and advances the positions.
func (o *Observer) readFrom(backlogs []*backlog, positions []uint64, matches flow.Matcher) (out []flow.Record) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for i, b := range backlogs {
		records, next, missed := b.ring.RecordsFrom(positions[i])
		positions[i] = next
		if missed > 0 {
			records = append(records, flow.Record{Time: time.Now(), Node: o.Node, Verdict: b.verdict, Lost: missed, LossCause: causeSlowReader})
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
