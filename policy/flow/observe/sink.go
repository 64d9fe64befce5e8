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
	// Answered and OtherClientCIDRs are set only by [Observer.ScanOpen]. OtherClientCIDRs contain the external clients
	// of the same server that have no Observation, if there were too many. Observations share that slice.
	Answered         bool
	OtherClientCIDRs []netip.Prefix
	// MayBeProbe, also set only by ScanOpen, marks a connection from the node to a port that the kubelet probes. It is
	// not a probe if it stays open.
	MayBeProbe bool
}

// Sink receives the Observer's results before they are merged or evicted. Its methods must not block, and are called
// concurrently.
type Sink interface {
	// Observed receives new connections and denied packets.
	Observed([]Observation)
	// Ended receives the end of a connection, after its start.
	Ended(flow.Direction, flow.ConntrackEvent)
	// Lost reports that events with this verdict were lost within the last flow.MergeWindow.
	Lost(flow.Verdict)
	// LostIn is called instead of Lost if only the pods of one namespace are affected.
	LostIn(namespace string, verdict flow.Verdict)
	// DeniedRemotely receives a sample of the local pods' connections that another node denied at ingress.
	DeniedRemotely([]Observation)
}

func (o *Observer) notifySinkOfRecords(events []flow.KernelEvent, records []flow.Record, clusters []policy.Cluster) {
	if o.Sink == nil {
		return
	}
	all := make([]Observation, len(records))
	for i, r := range records {
		all[i] = Observation{Record: r, Connection: events[i].Connection, Cluster: clusters[i]}
	}
	o.Sink.Observed(all)
}

// notifySinkOfEnds passes the ended connections and the losses of a batch to the Sink.
func (o *Observer) notifySinkOfEnds(verdict flow.Verdict, batch eventBatch) {
	if o.Sink == nil {
		return
	}
	for _, e := range batch.connectionEnds {
		o.Sink.Ended(e.direction, e.ConntrackEvent)
	}
	for _, l := range batch.losses {
		if l.namespace != "" {
			o.Sink.LostIn(l.namespace, verdict)
		} else {
			o.Sink.Lost(verdict)
		}
	}
}
