package gossip

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/kithnet/kith/overlay"
)

// dialTracker records the IPs to which the last TCP connection attempt failed. The member list does not reveal those
// failures, because indirect probes and inbound connections keep a member alive even if its gossip port is blocked.
type dialTracker struct {
	mu     sync.Mutex
	failed map[netip.Addr]overlay.DialFailure
}

func (d *dialTracker) record(to netip.Addr, start time.Time, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err == nil {
		delete(d.failed, to)
		return
	}
	if earlier, ok := d.failed[to]; ok {
		start = earlier.First
	}
	d.failed[to] = overlay.DialFailure{First: start, Last: time.Now()}
}

// countConnected returns the number of addresses to which the last connection attempt succeeded.
func (d *dialTracker) countConnected(addrs []netip.AddrPort) (count int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, addr := range addrs {
		if _, failed := d.failed[addr.Addr().Unmap()]; !failed {
			count++
		}
	}
	return count
}

// DialFailures returns the node IPs to which the last TCP connection failed. Run retries them until a connection
// succeeds.
func (g *Gossip) DialFailures() map[netip.Addr]overlay.DialFailure {
	g.dials.mu.Lock()
	defer g.dials.mu.Unlock()
	maps.DeleteFunc(g.dials.failed, func(addr netip.Addr, _ overlay.DialFailure) bool { return !g.memberTable.isKnownIP(addr) })
	return maps.Clone(g.dials.failed)
}

// undialableMembers returns the addresses of the live members to which the last TCP connection failed, as one slice per
// member.
func (g *Gossip) undialableMembers() [][]netip.AddrPort {
	failures := g.DialFailures()
	if len(failures) == 0 {
		return nil
	}
	var out [][]netip.AddrPort
	for _, m := range g.Members() {
		if _, failed := failures[m.Address.Addr()]; failed && m.Alive {
			out = append(out, []netip.AddrPort{m.Address})
		}
	}
	return out
}
