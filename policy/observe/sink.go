package observe

import (
	"net/netip"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// Observation is a flow record of this node, with the details that the record omits.
type Observation struct {
	flow.Record
	Connection flow.Connection
	// Cluster has the pods and namespaces of both endpoints, and all nodes.
	Cluster policy.Cluster
	// Answered and OtherClients are set only by [Observer.ScanOpen]. OtherClients contains the external clients of the
	// same server that have no Observation, if there were too many.
	Answered     bool
	OtherClients netip.Prefix
}

// Sink receives the Observer's results before they are merged or evicted. Its methods must not block.
type Sink interface {
	// Observed receives new connections and denied packets.
	Observed([]Observation)
	// Ended receives the end of a connection, after its start.
	Ended(flow.End, flow.Event)
	// Lost reports that events with this verdict were lost within the last flow.Window.
	Lost(flow.Verdict)
}

// notifySink passes one processed batch to the Sink.
func (o *Observer) notifySink(verdict flow.Verdict, batch eventBatch, records []flow.Record, parts []policy.Cluster) {
	if o.Sink == nil {
		return
	}
	all := make([]Observation, len(records))
	for i, r := range records {
		r.Count = batch.occurrences[dedupKey(batch.events[i])]
		all[i] = Observation{Record: r, Connection: batch.events[i].Connection, Cluster: parts[i]}
	}
	o.Sink.Observed(all)
	for _, e := range batch.connectionEnds {
		o.Sink.Ended(e.direction, e.Event)
	}
	if batch.hasLosses {
		o.Sink.Lost(verdict)
	}
}
