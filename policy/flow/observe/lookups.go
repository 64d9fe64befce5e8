package observe

import (
	"slices"

	"github.com/kithnet/kith/policy/flow"
)

const dnsPort = 53

// isLookup reports whether c is a DNS query that an agent sent for `kith why`. Such a query is not recorded.
func (o *Observer) isLookup(c flow.Connection) bool {
	return o.IsAgentLookup != nil && isDNS(c) && o.IsAgentLookup(c.Source)
}

func isDNS(c flow.Connection) bool {
	return c.Destination.Port() == dnsPort || c.Service.Port() == dnsPort
}

// splitAtSocketNotices separates the events that must wait for the pause between two batches. They may be another
// agent's lookup or probe, and a busy agent can read the event before the socket's notice. An allowed probe is recorded
// like any other connection, so it need not wait. Denials wait together, because their notices are limited per batch.
func splitAtSocketNotices(verdict flow.Verdict, events []flow.KernelEvent) (ready, waiting []flow.KernelEvent) {
	if verdict == flow.Denied && slices.ContainsFunc(events, mayHaveNotice) {
		return nil, events
	}
	ready = events[:0]
	for _, e := range events {
		if mayHaveNotice(e) && isDNS(e.Connection) {
			waiting = append(waiting, e)
		} else {
			ready = append(ready, e)
		}
	}
	return ready, waiting
}

// mayHaveNotice reports whether the event is an inbound connection from a port that agents use for lookups and probes.
func mayHaveNotice(e flow.KernelEvent) bool {
	return e.Direction == flow.Ingress && e.Source.Port() >= flow.FirstProbePort
}
