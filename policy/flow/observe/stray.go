package observe

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/internal/podip"
)

// strayOf classifies the record r of the kernel event e. r must already name its Service.
func strayOf(e flow.KernelEvent, r flow.Record, nodes []policy.Node) flow.Stray {
	switch {
	case e.NoGateway:
		return flow.StrayNoGateway
	case isLateReply(e):
		return flow.StrayLateReply
	case r.Verdict != flow.Denied:
		return ""
	case r.ServiceName != "" && !r.Service.IsValid() && r.Destination.Owner == nil && !e.IsUntrackedToNode:
		return flow.StrayNoEndpoint
	case isUnownedPodIP(r.Source, nodes) || isUnownedPodIP(r.Destination, nodes):
		return flow.StrayNoPod
	case r.PolicyVerdict == flow.Allowed:
		return flow.StrayOutdated
	}
	return ""
}

// isLateReply reports whether conntrack has taken a server's packet for a connection to the client's ephemeral port.
// UDP does not show whether a packet is the first, so only DNS replies are recognized.
func isLateReply(e flow.KernelEvent) bool {
	const udp, dnsPort, firstEphemeralPort = 17, 53, 32768
	isReply := e.MidStream && e.Source.Port() < firstEphemeralPort || e.Protocol == udp && e.Source.Port() == dnsPort
	return isReply && e.Destination.Port() >= firstEphemeralPort
}

// omitLateCloses removes the denied packets that only close the connection of a finished pod, such as a server's FIN to
// a Job that has exited. Policies deny them because the pod's identity is gone. clusters[i] belongs to events[i].
// Without CONFIG_NETFILTER_NETLINK_GLUE_CT, it removes only the FIN or RST itself.
func (b recordBuilder) omitLateCloses(events []flow.KernelEvent, clusters []policy.Cluster) ([]flow.KernelEvent, []policy.Cluster) {
	kept := 0
	for i, e := range events {
		hasNoPod := func(a netip.AddrPort) bool {
			return isUnownedPodIP(b.resolveEndpoint(a, clusters[i]), clusters[i].Nodes)
		}
		if e.Closing && (hasNoPod(e.Source) || hasNoPod(e.Destination)) {
			continue
		}
		events[kept], clusters[kept] = e, clusters[i]
		kept++
	}
	return events[:kept], clusters[:kept]
}

func isUnownedPodIP(e flow.Endpoint, nodes []policy.Node) bool {
	return e.Owner == nil && slices.ContainsFunc(nodes, func(n policy.Node) bool { return podip.InPodCIDRs(n, e.Address) })
}
