package engine

import (
	"context"
	"log/slog"
	"net/netip"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
)

// NeighborTable is the kernel's neighbor (ARP and NDP) table. Pin protects the entries of the next hops to the given
// IPs from eviction.
type NeighborTable interface {
	Pin(reached []netip.Addr) error
}

// neighborPinInterval is how often the set of neighbor entries that are protected from eviction is updated. The entries
// stay protected between updates.
const neighborPinInterval = 30 * time.Second

// PinNeighbors protects from eviction the neighbor (ARP and NDP) entries through which this node reaches its
// gateways, other nodes, DNS servers and the API server, until ctx is canceled. Otherwise pods could evict those
// entries by sending to many IPs on the node's subnet.
func PinNeighbors(ctx context.Context, log *slog.Logger, table NeighborTable, bounds *PodCIDRBoundsTracker, nodes *Nodes) error {
	logged := ""
	for {
		err := table.Pin(underlayDestinations(bounds.Get(), nodes.List()))
		if err == nil {
			logged = ""
		} else if err.Error() != logged {
			logged = err.Error()
			log.Warn("failed to pin the neighbor entries of nodes and gateways; pod traffic can evict them", "error", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-task.AfterAligned(neighborPinInterval):
		}
	}
}

// underlayDestinations returns the IPs that this node must be able to reach outside the tunnel.
func underlayDestinations(b overlay.PodCIDRBounds, nodes []overlay.Node) []netip.Addr {
	var out []netip.Addr
	for _, r := range b.ReservedRanges {
		if r.Range.IsSingleIP() {
			out = append(out, r.Range.Addr())
		}
	}
	for _, n := range nodes {
		if n.Name != b.Self {
			out = append(out, n.UnderlayIPs()...)
		}
	}
	return out
}
