package observe

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/flow"
)

// batchFunc converts queued events to records, and reports whether it must run again even without new events. It may
// call pause, which waits until the next batch may start.
type batchFunc func(ctx context.Context, pause func()) (more bool)

// recordLoop calls process after events were queued, until ctx is canceled. A batch starts at least batchInterval
// after the previous one, unless urgent receives.
func recordLoop(ctx context.Context, queued, urgent <-chan struct{}, process batchFunc) {
	var again <-chan time.Time
	var nextBatch time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-queued:
		case <-again:
		}
		if wait := time.Until(nextBatch); wait > 0 {
			select {
			case <-ctx.Done():
				return
			case <-urgent:
			case <-time.After(wait):
			}
		}
		select {
		case <-urgent: // this batch has the urgent events
		default:
		}
		again, nextBatch = nil, time.Now().Add(batchInterval)
		if process(ctx, func() { task.Sleep(ctx, time.Until(nextBatch)) }) {
			again = time.After(flow.MergeWindow)
		}
	}
}

// processDenials is the batchFunc for everything except allowed connections, so that a burst of those delays no denial.
func (o *Observer) processDenials(ctx context.Context, pause func()) (more bool) {
	more = o.processBacklog(ctx, o.denied, o.builder, pause)
	more = o.recordRemoteDenials(ctx) || more
	more = o.flushDueFirewallRepeats(time.Now()) || more
	more = o.recordResets(ctx, time.Now()) || more
	o.recordsAdded.Notify()
	return more
}

// processAllowed is the batchFunc for allowed connections.
func (o *Observer) processAllowed(ctx context.Context, pause func()) (more bool) {
	o.reportForwarded(ctx)
	more = o.processBacklog(ctx, o.allowed, o.allowedBuilder, pause)
	o.recordsAdded.Notify()
	return more
}

// processBacklog converts the events of b to records.
func (o *Observer) processBacklog(ctx context.Context, b *backlog, builder recordBuilder, pause func()) (more bool) {
	o.mu.Lock()
	batch := b.takeBatch()
	o.mu.Unlock()
	defer batch.onStored()
	ready, waiting := splitAtSocketNotices(b.verdict, batch.events)
	err := o.recordEvents(ctx, b, builder, ready, batch.occurrences)
	if err == nil && len(waiting) > 0 {
		batch.onStored() // the pause is longer than maxDrainWait
		pause()
		err = o.recordEvents(ctx, b, builder, waiting, batch.occurrences)
	}
	if err != nil {
		return false // the agent is shutting down
	}
	o.notifySinkOfEnds(b.verdict, batch)
	o.mu.Lock()
	defer o.mu.Unlock()
	return b.finishBatch(batch, o.Node, time.Now())
}

// recordEvents stores a record in b for each event that is not a lookup. It stores each query's records before the next
// query, so that it holds the policies of only a few flows.
func (o *Observer) recordEvents(ctx context.Context, b *backlog, builder recordBuilder, all []flow.KernelEvent, occurrences map[flow.KernelEvent]uint64) error {
	all = slices.DeleteFunc(all, func(e flow.KernelEvent) bool { return o.isLookup(e.Connection) })
	if o.AwaitNames != nil && slices.ContainsFunc(all, func(e flow.KernelEvent) bool { return e.Direction == flow.Egress }) {
		o.AwaitNames(ctx)
	}
	for events := range slices.Chunk(all, maxFlowsPerQuery) {
		var clusters []policy.Cluster
		gateways := map[[2]netip.Addr]egress.EgressGateway{}
		err := o.WithCompiler(ctx, func(c *compile.Compiler) {
			clusters = clustersOf(c, events)
			for _, e := range events {
				if object, selected := c.EgressObjectFor(e.Source.Addr(), e.Destination.Addr()); selected {
					gateways[[2]netip.Addr{e.Source.Addr(), e.Destination.Addr()}] = object
				}
			}
		})
		if err != nil {
			return err
		}
		events, clusters = builder.omitLateCloses(events, clusters)
		records := make([]flow.Record, len(events))
		for i, e := range events {
			records[i] = builder.build(b.verdict, e, clusters[i])
			records[i].Count = occurrences[batchKey(e)]
			o.setServiceName(&records[i])
			records[i].Stray = strayOf(e, records[i], clusters[i].Nodes)
			o.setGateway(builder, &records[i], gateways)
			if records[i].PolicyVerdict != "" && o.OnVerdictMismatch != nil {
				o.OnVerdictMismatch(e, records[i])
			}
		}
		if b.verdict == flow.Denied {
			o.notifySourceNodes(events, records)
		}
		o.notifySinkOfRecords(events, records, clusters)
		o.store(b, records)
	}
	return nil
}

// store adds records to the ring of b, and counts the flows whose verdict the policies in audit mode would change.
func (o *Observer) store(b *backlog, records []flow.Record) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, r := range records {
		if r.Audit != nil {
			o.countByAuditVerdict[r.Audit.Verdict] += r.Count
		}
		b.ring.AddRepeated(r, r.Count)
	}
	o.recordsAdded.Notify()
}

// clustersOf returns the part of the cluster that explains each event. That includes only the policies of the pod for
// which the kernel gave the verdict, in the event's direction, and the events of that pod share them.
func clustersOf(c *compile.Compiler, events []flow.KernelEvent) []policy.Cluster {
	type side struct {
		subject   netip.Addr
		direction policy.Direction
	}
	bySide, clusters := map[side]policy.Cluster{}, make([]policy.Cluster, len(events))
	for i, e := range events {
		s, peer := side{e.Destination.Addr(), policy.Ingress}, e.Source.Addr()
		if e.Direction == flow.Egress {
			s, peer = side{e.Source.Addr(), policy.Egress}, e.Destination.Addr()
		}
		subset, isKnown := bySide[s]
		if !isKnown {
			subset = c.SubjectSubset(s.subject, s.direction)
			bySide[s] = subset
		}
		clusters[i] = c.WithPeer(subset, peer)
	}
	return clusters
}
