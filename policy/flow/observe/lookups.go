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

// awaitSocketNotices takes the pause between two batches early if an event may be another agent's lookup or probe,
// because a busy agent can read the event before the socket's notice. It returns the events that are not lookups.
// An allowed probe is recorded like any other connection, so it need not wait.
func (o *Observer) awaitSocketNotices(verdict flow.Verdict, events []flow.KernelEvent, pause func()) []flow.KernelEvent {
	needsNotice := func(e flow.KernelEvent) bool {
		return mayHaveNotice(e) && (verdict == flow.Denied || isDNS(e.Connection))
	}
	if slices.ContainsFunc(events, needsNotice) {
		pause()
	}
	return slices.DeleteFunc(events, func(e flow.KernelEvent) bool { return o.isLookup(e.Connection) })
}

// mayHaveNotice reports whether the event is an inbound connection from a port that agents use for lookups and probes.
func mayHaveNotice(e flow.KernelEvent) bool {
	return e.Direction == flow.Ingress && e.Source.Port() >= flow.FirstProbePort
}
