package observe

import (
	"context"
	"slices"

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
func (o *Observer) reportForwarded(ctx context.Context) error {
	o.mu.Lock()
	queued := o.forwarded
	o.forwarded = nil
	o.mu.Unlock()
	if len(queued) == 0 {
		return nil
	}
	var all []Observation
	err := o.WithCompiler(ctx, func(c *compile.Compiler) {
		for _, e := range queued {
			all = append(all, Observation{Record: flow.Record{Time: e.At}, Connection: e.Connection, Cluster: c.ClusterSubset(e.Source.Addr(), e.Destination.Addr())})
		}
	})
	if err != nil {
		return err
	}
	for i, one := range all {
		all[i].Record = o.builder.build(flow.Allowed, flow.KernelEvent{At: one.Time, Direction: flow.Ingress, Connection: one.Connection, Masqueraded: true}, one.Cluster)
		all[i].Audit = nil
		o.setServiceName(&all[i].Record)
	}
	o.Sink.Observed(slices.DeleteFunc(all, func(one Observation) bool { return !one.ViaNode.IsValid() }))
	return nil
}
