package wireguard

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/overlay"
)

// NeighborPinner pins the neighbor (ARP and NDP) entries of a node's next hops, so that they cannot be evicted. The
// kernel has one neighbor table for the node and all its pods, and evicts idle entries when it is full. To pin an entry
// is to flag it as externally learned (NTF_EXT_LEARNED). Such entries neither count toward the table's limit nor get
// evicted. The kernel still resolves them, and follows changes of their MAC address.
type NeighborPinner struct {
	// Revision, if set, returns a counter that changes whenever a link, route or routing rule does. Pin then looks up
	// the next hops only after such a change, or for other IPs.
	Revision func() uint64

	pinned map[neighborKey]struct{}
	lookup *nextHopLookup // the last successful lookup, or nil
}

// nextHopLookup is the result of looking up the next hops to the IPs in reached.
type nextHopLookup struct {
	revision     uint64
	destinations []netip.Addr
	hops         map[neighborKey]struct{}
	usesARP      map[int]bool // by link index
}

func (n *NeighborPinner) lookUp(destinations []netip.Addr) (l *nextHopLookup, err error) {
	l = &nextHopLookup{destinations: slices.SortedFunc(slices.Values(destinations), netip.Addr.Compare)}
	if n.Revision != nil {
		l.revision = n.Revision()
		if last := n.lookup; last != nil && last.revision == l.revision && slices.Equal(last.destinations, l.destinations) {
			return last, nil
		}
	}
	if l.usesARP, err = linksUsingARP(); err != nil {
		return nil, err
	}
	if l.hops, err = nextHops(destinations); err != nil {
		return nil, err
	}
	n.lookup = l
	return l, nil
}

// neighborKey identifies a neighbor entry by link index and IP.
type neighborKey struct {
	linkIndex int
	addr      netip.Addr
}

// Pin pins the next hops to the given IPs and the gateways of all routes. It unpins the entries from the previous call
// that are no longer needed.
func (n *NeighborPinner) Pin(destinations []netip.Addr) error {
	lookup, err := n.lookUp(destinations)
	if err != nil {
		return err
	}
	want, links := lookup.hops, lookup.usesARP
	have, err := listNeighbors()
	if err != nil {
		return err
	}
	pinned := map[neighborKey]struct{}{}
	var failed error
	for hop := range want {
		if links[hop.linkIndex] {
			failed = errors.Join(failed, pinNeighbor(hop, have))
			pinned[hop] = struct{}{}
		}
	}
	for hop := range n.pinned {
		if _, still := pinned[hop]; !still && links[hop.linkIndex] {
			failed = errors.Join(failed, unpinNeighbor(hop, have))
		}
	}
	n.pinned = pinned
	return failed
}

// linksUsingARP reports, by link index, whether the kernel resolves neighbors on that link.
func linksUsingARP() (map[int]bool, error) {
	links, err := nldump.Links()
	if err != nil {
		return nil, fmt.Errorf("list links: %w", err)
	}
	out := map[int]bool{}
	for _, l := range links {
		out[l.Attrs().Index] = l.Attrs().RawFlags&(unix.IFF_NOARP|unix.IFF_LOOPBACK|unix.IFF_POINTOPOINT) == 0
	}
	return out, nil
}

func nextHops(destinations []netip.Addr) (map[neighborKey]struct{}, error) {
	out := map[neighborKey]struct{}{}
	add := func(link int, ip []byte) {
		if addr, ok := netip.AddrFromSlice(ip); ok && !addr.IsUnspecified() {
			out[neighborKey{link, addr.Unmap()}] = struct{}{}
		}
	}
	routes, err := nldump.RoutePerNextHop()
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	for _, r := range routes {
		add(r.LinkIndex, r.Gw)
		for _, hop := range r.MultiPath {
			add(hop.LinkIndex, hop.Gw)
		}
	}
	rtnetlink, err := netlink.NewHandle(unix.NETLINK_ROUTE) // one socket for all lookups
	if err != nil {
		return nil, fmt.Errorf("open rtnetlink: %w", err)
	}
	defer rtnetlink.Close()
	for _, addr := range destinations {
		routes, err := rtnetlink.RouteGetWithOptions(addr.AsSlice(), &netlink.RouteGetOptions{Mark: overlay.UnderlayMark})
		if err != nil {
			continue // no route, so no next hop
		}
		for _, r := range routes {
			if r.Type == unix.RTN_UNICAST && r.Gw == nil {
				add(r.LinkIndex, addr.AsSlice())
			}
		}
	}
	return out, nil
}

func listNeighbors() (map[neighborKey]netlink.Neigh, error) {
	all, err := nldump.Neighbors(0, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list neighbor entries: %w", err)
	}
	out := make(map[neighborKey]netlink.Neigh, len(all))
	for _, n := range all {
		if addr, ok := netip.AddrFromSlice(n.IP); ok {
			out[neighborKey{n.LinkIndex, addr.Unmap()}] = n
		}
	}
	return out, nil
}

// pinNeighbor protects an entry from eviction, unless it is already pinned or permanent. A resolved entry keeps its MAC
// address but becomes stale, so the kernel confirms it on next use.
func pinNeighbor(hop neighborKey, have map[neighborKey]netlink.Neigh) error {
	entry, exists := have[hop]
	if exists && (entry.Flags&netlink.NTF_EXT_LEARNED != 0 || entry.State&netlink.NUD_PERMANENT != 0) {
		return nil
	}
	return setNeighborFlags(hop, entry, netlink.NTF_EXT_LEARNED)
}

func unpinNeighbor(hop neighborKey, have map[neighborKey]netlink.Neigh) error {
	entry, exists := have[hop]
	if !exists || entry.Flags&netlink.NTF_EXT_LEARNED == 0 || entry.State&netlink.NUD_PERMANENT != 0 {
		return nil
	}
	return setNeighborFlags(hop, entry, 0)
}

func setNeighborFlags(hop neighborKey, current netlink.Neigh, flags int) error {
	n := &netlink.Neigh{LinkIndex: hop.linkIndex, Family: unix.AF_INET, State: netlink.NUD_NONE, Flags: flags, IP: hop.addr.AsSlice()}
	if hop.addr.Is6() {
		n.Family = unix.AF_INET6
	}
	const resolved = netlink.NUD_REACHABLE | netlink.NUD_STALE | netlink.NUD_DELAY | netlink.NUD_PROBE
	if current.State&resolved != 0 {
		n.State, n.HardwareAddr = netlink.NUD_STALE, current.HardwareAddr
	}
	if err := netlink.NeighSet(n); err != nil {
		return fmt.Errorf("pin neighbor entry %s: %w", hop.addr, err)
	}
	return nil
}
