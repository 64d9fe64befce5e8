package observe

import (
	"context"
	"net/netip"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
)

// resetRingBytes is the memory limit for the records of resets. It holds up to 1,000 records.
const resetRingBytes = 3 << 20

// podDeleted is the cause of a reset whose other end no longer exists.
const podDeleted = "pod-deleted"

func newResetBacklog() *backlog {
	b := newBacklog(flow.Reset, maxDeniedPerBatch, resetRingBytes)
	b.namespaceOf = func(flow.KernelEvent) string { return "" } // neither end may be a local pod
	return b
}

// AddReset queues the record of a reset that this node has sent: to the client if direction is flow.Egress, otherwise
// to the server. Only a query with [flow.Query.Resets] returns the record, and it evicts only other resets. AddReset
// does not block.
func (o *Observer) AddReset(direction flow.Direction, c flow.Connection, cause string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.resets.add(flow.KernelEvent{At: time.Now(), Direction: direction, Connection: c, Prefix: cause})
	o.eventsQueued.Notify()
}

// recordResets converts the queued resets to records. It reports whether it must run again even without new resets.
func (o *Observer) recordResets(ctx context.Context, now time.Time) (more bool) {
	o.mu.Lock()
	batch := o.resets.takeBatch()
	o.mu.Unlock()
	var clusters []policy.Cluster
	if len(batch.events) > 0 && o.WithCompiler(ctx, func(c *compile.Compiler) { clusters = clustersOf(c, batch.events) }) != nil {
		return false // the agent is shutting down
	}
	records := make([]flow.Record, len(clusters))
	for i, e := range batch.events {
		records[i] = o.builder.buildReset(e, clusters[i])
		o.setServiceName(&records[i])
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.resolveDeletedPeers(records)
	for i, r := range records {
		o.resets.ring.AddRepeated(r, batch.occurrences[batchKey(batch.events[i])])
	}
	return o.resets.finishBatch(batch, o.Node, now)
}

func (b recordBuilder) buildReset(e flow.KernelEvent, cluster policy.Cluster) flow.Record {
	r := flow.Record{
		Time: e.At, Node: b.node, Direction: e.Direction, Verdict: flow.Reset, ResetCause: e.Prefix, Protocol: e.ProtocolName(),
		Source: b.resolveEndpoint(e.Source, cluster), Destination: b.resolveEndpoint(e.Destination, cluster),
	}
	if peer := peerOf(&r, r.Direction); r.ResetCause == podDeleted && peer.QualifiedPodName() != "" {
		peer.Owner = nil // another pod may have the IP by now
	}
	return r
}

// peerOf returns the end of r that is opposite to the given one.
func peerOf(r *flow.Record, direction flow.Direction) *flow.Endpoint {
	if direction == flow.Egress {
		return &r.Destination
	}
	return &r.Source
}

// resolveDeletedPeers names the deleted pods in records of resets, from the stored records of connections between the
// same client IP and server. A pod stays unnamed if those records name several. Observer.mu must be held.
func (o *Observer) resolveDeletedPeers(resets []flow.Record) {
	type route struct {
		client netip.Addr
		server netip.AddrPort
	}
	routeOf := func(r *flow.Record) route {
		return route{r.Source.Address, netip.AddrPortFrom(r.Destination.Address, r.Destination.Port)}
	}
	unnamed := map[route][]*flow.Record{}
	for i := range resets {
		if r := &resets[i]; peerOf(r, r.Direction).Owner == nil && r.ServiceName == "" {
			unnamed[routeOf(r)] = append(unnamed[routeOf(r)], r)
		}
	}
	if len(unnamed) == 0 {
		return
	}
	isAmbiguous := map[*flow.Endpoint]bool{}
	for earlier := range o.allowed.ring.All() {
		for _, r := range unnamed[routeOf(earlier)] {
			switch peer, former := peerOf(r, r.Direction), peerOf(earlier, r.Direction); {
			case former.Owner == nil || isAmbiguous[peer]:
			case peer.Owner == nil || peer.Namespace == former.Namespace && peer.Pod == former.Pod:
				peer.Owner = former.Owner
			default:
				peer.Owner, isAmbiguous[peer] = nil, true
			}
		}
	}
}
