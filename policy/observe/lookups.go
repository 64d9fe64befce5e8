package observe

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// isLookup reports whether c is a DNS query that an agent sent for `kith why`. Such a query is not recorded.
//
// The client's node knows the sockets of its own lookups, so a pod cannot hide a query from that node. The name
// server's node can tell a lookup only by its source port.
func (o *Observer) isLookup(c flow.Connection, nodes []policy.Node) bool {
	const dnsPort = 53
	if o.OwnsLookup == nil || c.Source.Port() < flow.FirstProbePort || c.Destination.Port() != dnsPort && c.Service.Port() != dnsPort {
		return false
	}
	client := c.Source.Addr()
	return o.OwnsLookup(c.Source) || slices.ContainsFunc(nodes, func(n policy.Node) bool {
		return n.Name != o.Node && (slices.Contains(n.All(), client) || slices.ContainsFunc(n.PodCIDRs, func(p netip.Prefix) bool { return p.Contains(client) }))
	})
}
