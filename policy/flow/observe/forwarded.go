package observe

import (
	"context"
	"maps"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
)

// queueIfForwarded queues a sample of the Service connections that this node forwards for another host. Only this node
// knows the client's IP, which policies will see once the server runs here. o.mu must be held.
func (o *Observer) queueIfForwarded(e flow.ConntrackEvent) {
	if o.Sink == nil || e.FinalStats != nil || !e.Masqueraded || !e.Service.IsValid() || len(o.forwarded) >= maxFlowsPerQuery ||
		slices.Contains(o.nodeIPs, e.Source.Addr()) || isLocalPodIP(e.Source.Addr(), o.podCIDRs, o.nodeIPs) || isLocalPodIP(e.Destination.Addr(), o.podCIDRs, o.nodeIPs) {
		return
	}
	if o.forwarded == nil {
		o.forwarded = map[flow.KernelEvent]flow.KernelEvent{}
	}
	event := flow.KernelEvent{At: e.At, Direction: flow.Ingress, Connection: e.Connection, Masqueraded: true}
	o.forwarded[dedupKey(event)] = event
}

// reportForwarded passes the queued connections of external clients to the Sink. They get no flow record, because this
// node gave no verdict.
func (o *Observer) reportForwarded(ctx context.Context) {
	o.mu.Lock()
	queued := slices.Collect(maps.Values(o.forwarded))
	o.forwarded = nil
	o.mu.Unlock()
	var clusters []policy.Cluster
	if len(queued) == 0 || o.WithCompiler(ctx, func(c *compile.Compiler) { clusters = clustersOf(c, queued) }) != nil {
		return
	}
	all := make([]Observation, len(queued))
	for i, e := range queued {
		all[i] = Observation{Record: o.allowedBuilder.build(flow.Allowed, e, clusters[i]), Connection: e.Connection, Cluster: clusters[i]}
		all[i].Audit = nil
		o.setServiceName(&all[i].Record)
	}
	o.Sink.Observed(slices.DeleteFunc(all, func(one Observation) bool { return !one.ViaNode.IsValid() }))
}
