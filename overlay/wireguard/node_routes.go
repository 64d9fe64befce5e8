package wireguard

import (
	"errors"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/overlay"
)

// NodeRouteConflicts returns the routing rules of other software that precede Kith's and capture traffic to node IPs,
// from this node or from its pods. It does not detect rules that select by mark, interface or port. The CIDRs of each
// conflict are node IPs.
func (d *Device) NodeRouteConflicts(mesh overlay.Mesh) ([]overlay.RouteConflict, error) {
	var out []overlay.RouteConflict
	check := RouteCheck{rtnetlink: d.rtnetlink}
	for _, family := range []overlay.Family{overlay.IPv4, overlay.IPv6} {
		sources, addresses := routedNodeIPs(mesh, family)
		rules, err := netwalk.ReadRoutingRules(d.ruleConn, uint8(netlinkFamily(family)))
		if err != nil {
			return out, err
		}
		// Only the rules before Kith's last table for node IPs can capture that traffic.
		isLast := func(r netwalk.RoutingRule) bool {
			return r.Table == overlay.LocalSiteTable || r.Table == overlay.PodsToNodesTable
		}
		rules = rules[:max(0, slices.IndexFunc(rules, isLast))]
		if len(addresses) == 0 || !slices.ContainsFunc(rules, isForeignRule) {
			continue // avoid listing all routes in the common case
		}
		fib, err := check.readFIB(netlinkFamily(family), rules, addresses)
		if err != nil {
			return out, err
		}
		for _, cidr := range addresses {
			for _, source := range sources {
				for _, protocol := range []uint8{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
					rule, route := fib.Lookup(netwalk.RoutedPacket{Source: source, Protocol: protocol}, cidr.Addr())
					if rule != nil && isForeignRule(*rule) {
						out = addConflict(out, overlay.RouteConflict{Rule: rule.Priority, Table: route.Table, Route: check.formatRoute(route)}, cidr)
					}
				}
			}
		}
	}
	return out, nil
}

// routedNodeIPs returns the node IPs of one family that mesh routes into the tunnel. It also returns the source IPs for
// route lookups to those node IPs: a local pod's IP, and this node's IP if its own traffic is tunneled.
func routedNodeIPs(mesh overlay.Mesh, family overlay.Family) (sources []netip.Addr, addresses []netip.Prefix) {
	for _, r := range mesh.Routes {
		switch {
		case overlay.FamilyOf(r.CIDR.Addr()) != family:
		case r.Table == overlay.LocalSiteTable || r.Table == overlay.RemoteSiteTable:
			sources, addresses = []netip.Addr{r.Src}, append(addresses, r.CIDR)
		case r.Table == overlay.PodsToNodesTable:
			addresses = append(addresses, r.CIDR)
		}
	}
	addresses = slices.Compact(addresses) // the routes are sorted by CIDR
	for _, own := range mesh.OwnAddresses() {
		if overlay.FamilyOf(own) == family {
			sources = append(sources, own.Next())
		}
	}
	return sources, addresses
}

// isForeignRule reports whether a rule belongs to other software. The kernel's rule for the local table does not.
func isForeignRule(r netwalk.RoutingRule) bool {
	return r.Owner != routeProtocol && r.Table != unix.RT_TABLE_LOCAL
}

// EnableSrcValidMark sets the sysctl src_valid_mark on the interfaces that have one of the addresses and use strict
// reverse path filtering. The sysctl makes the filter honor the fwmark that bypasses the tunnel. Without it, the filter
// drops every unencrypted packet from a node whose IP is routed into the tunnel. Other interfaces stay unchanged,
// because the sysctl can break transparent proxies.
func (d *Device) EnableSrcValidMark(interfaces *Interfaces, addresses []netip.Addr) error {
	assigned, err := interfaces.Addresses()
	for _, p := range assigned {
		if p.Addr.Is4() && slices.Contains(addresses, p.Addr) && max(d.sysctls.reversePathMode("all"), d.sysctls.reversePathMode(p.Interface)) == 1 {
			err = errors.Join(err, d.sysctls.set(filepath.Join("ipv4/conf", p.Interface, "src_valid_mark"), "1"))
		}
	}
	return err
}

// reversePathMode returns an interface's rp_filter: 0 for none, 1 for strict and 2 for loose.
func (s sysctls) reversePathMode(device string) int {
	text, _ := s.get(filepath.Join("ipv4/conf", device, "rp_filter"))
	mode, _ := strconv.Atoi(text) // a deleted interface counts as 0
	return mode
}
