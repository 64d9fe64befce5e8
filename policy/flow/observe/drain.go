package observe

import (
	"context"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// maxDrainWait limits each of the two waits of Drain, so that a burst of connections does not hold up a policy change.
const maxDrainWait = 100 * time.Millisecond

// storeWaits has two channels that are closed when a batch of delayed events is stored, or earlier at their limits. A
// change waits for at most maxDrainWait. A query waits for as long as the events may have been delayed.
type storeWaits struct{ change, query <-chan struct{} }

// NeedsPromptEvents reports whether the events of allowed connections must not be delayed: something follows their
// records, or only exact times can tell a client on the node from the kubelet.
func (o *Observer) NeedsPromptEvents() bool {
	return o.Sink != nil || o.followers.Load() > 0 || o.localPods.needsExactTimes.Load()
}

// Drain records the connections whose events are being delayed. It must precede each change of the compiler's state,
// or those connections would get the pods and policies of a later time. If the returned channel is not nil, the records
// are stored once it is closed, and Options.WithCompiler must keep working until then.
//
// Drain must not take o.mu, which a query can hold for seconds.
func (o *Observer) Drain(ctx context.Context) <-chan struct{} {
	o.readDelayedEvents(ctx, maxDrainWait)
	if stored := o.delayedStored.Load(); stored != nil {
		return stored.change
	}
	return nil
}

func (o *Observer) readDelayedEvents(ctx context.Context, maxWait time.Duration) {
	if o.DrainConnections != nil {
		o.DrainConnections(ctx, maxWait)
	}
}

// expediteDelayedEvents starts the next batch of allowed connections at once, and makes Drain wait for it. o.mu must be
// held.
func (o *Observer) expediteDelayedEvents() {
	if o.allowed.onStored == nil {
		change, releaseChange := context.WithTimeout(context.Background(), maxDrainWait)
		query, releaseQuery := context.WithTimeout(context.Background(), flow.MaxReadDelay)
		o.delayedStored.Store(&storeWaits{change: change.Done(), query: query.Done()})
		o.allowed.onStored = func() { releaseChange(); releaseQuery() }
	}
	o.delayedQueued.Notify()
}

// startFollowing prevents delays until stop is called, if backlogs include that of allowed connections.
func (o *Observer) startFollowing(backlogs []*backlog) (stop func()) {
	if !slices.Contains(backlogs, o.allowed) {
		return func() {}
	}
	o.followers.Add(1)
	return func() { o.followers.Add(-1) }
}

// drainInto stores the delayed connections, if backlogs include that of allowed connections.
func (o *Observer) drainInto(ctx context.Context, backlogs []*backlog) {
	if !slices.Contains(backlogs, o.allowed) {
		return
	}
	o.readDelayedEvents(ctx, flow.MaxReadDelay)
	if stored := o.delayedStored.Load(); stored != nil {
		<-stored.query
	}
}
