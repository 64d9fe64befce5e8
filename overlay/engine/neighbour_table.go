package engine

import (
	"context"
	"log/slog"
	"net/netip"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/task"
)

// NeighbourTable is the kernel's table of neighbours. Keep has those stay by which the node reaches these addresses.
type NeighbourTable interface {
	Keep(reached []netip.Addr) error
}

// keepEvery is how often the node's neighbours are looked at. What is kept stays in between.
const keepEvery = 30 * time.Second

// KeepNeighbours sees to it, until ctx ends, that pods which send to many addresses of the node's own network take no place from the
// neighbours by which the node reaches its gateways, other nodes, name servers and the API server.
func KeepNeighbours(ctx context.Context, log *slog.Logger, table NeighbourTable, bounds *Bounds, nodes *Nodes) error {
	logged := ""
	for {
		err := table.Keep(reachedOutside(bounds.Get(), nodes.List()))
		if err == nil {
			logged = ""
		} else if err.Error() != logged {
			logged = err.Error()
			log.Warn("failed to pin the neighbor entries of nodes and gateways; pod traffic can evict them", "error", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-task.Beat(keepEvery):
		}
	}
}

// reachedOutside returns the addresses that a node must reach outside of the tunnel.
func reachedOutside(b overlay.Bounds, nodes []overlay.Node) []netip.Addr {
	var out []netip.Addr
	for _, r := range b.Reserved {
		if r.Range.IsSingleIP() {
			out = append(out, r.Range.Addr())
		}
	}
	for _, n := range nodes {
		if n.Name != b.Self {
			out = append(out, n.Underlay()...)
		}
	}
	return out
}
