package overlay

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/overlay/claim"
)

// A peer may send on either lane (WireGuard device), but the route back to the peer uses only one. A firewall's strict
// reverse path check would drop the packets on the other lane: lane probes, and pod traffic during a key rotation.
//
// On a node with such a check, nftables marks each packet with the lane on which it arrived. The mark sends the
// firewall's route lookup to that lane's table, which has only a default route through the lane. No protection is lost,
// because WireGuard has already checked the source against the peer's allowed IPs.

// firstLaneTable is the routing table of lane 0. The table of lane 1 follows it.
const firstLaneTable = 7954

// LaneMarks returns each lane's fwmark, which selects the lane's table if all of its bits are set. These bits are
// disjoint from those of the other marks, so a packet can have both.
func LaneMarks() [claim.Lanes]uint32 { return [claim.Lanes]uint32{0x90000000, 0xa0000000} }

// IsLaneTable reports whether table is one of the routing tables that serve only reverse path checks.
func IsLaneTable(table int) bool {
	return firstLaneTable <= table && table < firstLaneTable+claim.Lanes
}

// addLaneTables adds the routes of the lanes' tables if family needs them, and returns the rules that select them.
func (b *meshBuilder) addLaneTables(family Family) (rules []Rule) {
	hasPods := slices.ContainsFunc(b.mesh.LocalPodCIDRs, func(own netip.Prefix) bool { return FamilyOf(own.Addr()) == family })
	if !hasPods || !slices.Contains(b.routing.StrictReversePath, family) {
		return nil
	}
	everything := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	if family == IPv6 {
		everything = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	for lane, mark := range LaneMarks() {
		b.mesh.Routes = append(b.mesh.Routes, Route{CIDR: everything, Lane: lane, Table: firstLaneTable + lane})
		rules = append(rules, Rule{Priority: exemptPriority, MarkBits: mark, Table: firstLaneTable + lane})
	}
	return rules
}
