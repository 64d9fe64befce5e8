package wireguard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"

	rawnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/linkwatch"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/overlay"
)

// maxConflicts limits how many conflicts are reported per IP family, because another CNI plugin may have left a route
// for every node.
const maxConflicts = 10

// RouteCheck finds routes and rules that take precedence over Kith's, by looking up pod IPs in a snapshot of them. The
// lookups simulate an unmarked packet from the node's mesh IP, and a packet for each rule of other software.
type RouteCheck struct {
	nodeIPs            func() []netip.Addr // may be nil
	rtnetlink          *netlink.Handle
	ruleConn           *rawnetlink.Conn
	watch              *linkwatch.Watcher
	ownInterfacePrefix string
	checkedCIDRs       atomic.Pointer[[]netip.Prefix] // the pod CIDRs of the last check
	// podSourcePrefixes are the source prefixes of the routing rules at the last check. A new pod with an IP in one of
	// these prefixes needs a new check.
	podSourcePrefixes atomic.Pointer[[]netip.Prefix]
}

// OpenRouteCheck returns a RouteCheck for the current network namespace. ownInterfaces is the name prefix of Kith's
// interfaces.
func OpenRouteCheck(ownInterfaces string) (*RouteCheck, error) {
	links, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open rtnetlink: %w", err)
	}
	watch, err := linkwatch.Open(unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE)
	if err != nil {
		links.Close()
		return nil, err
	}
	ruleConn, err := rawnetlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		links.Close()
		return nil, errors.Join(fmt.Errorf("open rtnetlink: %w", err), watch.Close())
	}
	return &RouteCheck{rtnetlink: links, ruleConn: ruleConn, watch: watch, ownInterfacePrefix: ownInterfaces}, nil
}

// SetNodeIPs sets the function that returns the local node's IPs, from which the node replies to pods and connects to
// Services. Call it before Conflicts.
func (c *RouteCheck) SetNodeIPs(nodeIPs func() []netip.Addr) { c.nodeIPs = nodeIPs }

// Run watches routes and rules until ctx is canceled.
func (c *RouteCheck) Run(ctx context.Context) error { return c.watch.Run(ctx, c.mayConflict) }

// Changed returns a channel that fires when there may be a new conflict with the last checked mesh. It supports only
// one receiver.
func (c *RouteCheck) Changed() <-chan struct{} { return c.watch.Changed() }

// Close closes the sockets.
func (c *RouteCheck) Close() error {
	c.rtnetlink.Close()
	return errors.Join(c.ruleConn.Close(), c.watch.Close())
}

// mayConflict reports whether a netlink event calls for a new check. Because a check lists all routes and is expensive,
// it ignores unrelated routes and the routes of starting and stopping pods.
func (c *RouteCheck) mayConflict(m linkwatch.Message) bool {
	cidrs := c.checkedCIDRs.Load()
	if m.Header.Type == unix.RTM_NEWRULE || m.Header.Type == unix.RTM_DELRULE || cidrs == nil || len(m.Data) < unix.SizeofRtMsg {
		return true
	}
	bits, table := int(m.Data[1]), m.Data[4]
	dst, _ := netip.AddrFromSlice(m.Attribute(unix.RTA_DST))
	selectors := c.podSourcePrefixes.Load()
	switch {
	case selectors != nil && slices.ContainsFunc(*selectors, func(p netip.Prefix) bool { return p.Contains(dst) }):
		return true
	case m.IsOwnRoute(), bits > 0 && !slices.ContainsFunc(*cidrs, netip.PrefixFrom(dst, bits).Overlaps):
		return false
	case table != unix.RT_TABLE_MAIN:
		// even for a deletion, because a deleted throw route may have been exempting the pods from this table
		return true
	}
	return m.Header.Type == unix.RTM_NEWROUTE && !strings.HasPrefix(c.linkName(m.Index()), c.ownInterfacePrefix)
}

func (c *RouteCheck) linkName(index int) string {
	link, err := c.rtnetlink.LinkByIndex(index)
	if err != nil {
		return ""
	}
	return link.Attrs().Name
}

// Conflicts returns the routes and rules that override the remote and local pod CIDRs of mesh, which must already be
// applied.
func (c *RouteCheck) Conflicts(mesh overlay.Mesh) ([]overlay.RouteConflict, error) {
	cidrs := slices.Clone(mesh.LocalPodCIDRs)
	for _, r := range mesh.Routes {
		if r.Table != overlay.EgressTable && !overlay.IsLaneTable(r.Table) {
			cidrs = append(cidrs, r.CIDR)
		}
	}
	c.checkedCIDRs.Store(&cidrs)
	var out []overlay.RouteConflict
	var podSources []netip.Prefix
	for _, meshIP := range overlay.MeshAddresses(mesh.LocalPodCIDRs) {
		family := netlinkFamily(overlay.FamilyOf(meshIP))
		rules, err := netwalk.ReadRoutingRules(c.ruleConn, uint8(family))
		if err != nil {
			return out, err
		}
		for _, r := range rules {
			if !r.From.Contains(meshIP) && slices.ContainsFunc(mesh.LocalPodCIDRs, r.From.Overlaps) {
				podSources = append(podSources, r.From)
			}
		}
		c.podSourcePrefixes.Store(new(slices.Clone(podSources)))
		ofFamily := slices.DeleteFunc(slices.Clone(cidrs), func(p netip.Prefix) bool { return p.Addr().Is4() != meshIP.Is4() })
		fib, err := c.readFIB(family, rules, ofFamily)
		if err != nil {
			return out, err
		}
		ordinary, selected := c.samplePackets(fib, meshIP, mesh.LocalPodCIDRs)
		conflicts := c.conflictsOf(fib, ordinary, ofFamily, mesh.LocalPodCIDRs)
		if len(conflicts) == 0 {
			conflicts = c.conflictsOf(fib, selected, ofFamily, mesh.LocalPodCIDRs)
		}
		out = append(out, conflicts...)
	}
	return out, nil
}

// readFIB reads Kith's routes, and the others that overlap cidrs.
func (c *RouteCheck) readFIB(family int, rules []netwalk.RoutingRule, cidrs []netip.Prefix) (netwalk.FIB, error) {
	fib, err := netwalk.ReadFIB(c.rtnetlink, family, rules, func(to netip.Prefix, r netlink.Route) bool {
		return r.Protocol == routeProtocol || slices.ContainsFunc(cidrs, to.Overlaps)
	})
	if err != nil {
		return fib, fmt.Errorf("list routes: %w", err)
	}
	return fib, nil
}

// samplePacket is a packet that a routing rule selects. condition is its [overlay.RouteConflict.Selector].
type samplePacket struct {
	netwalk.RoutedPacket
	condition string
}

// samplePackets returns the packets that the rules of other software select. The node is known to route the ordinary
// ones, whereas the selected ones have a mark, input interface or port that may never occur.
func (c *RouteCheck) samplePackets(fib netwalk.FIB, meshIP netip.Addr, local []netip.Prefix) (ordinary, selected []samplePacket) {
	own := []netip.Addr{meshIP}
	if c.nodeIPs != nil {
		own = append(own, c.nodeIPs()...)
	}
	ordinary = []samplePacket{{RoutedPacket: netwalk.RoutedPacket{Source: meshIP, Protocol: unix.IPPROTO_TCP}}}
	for _, r := range fib.Rules {
		p := samplePacket{netwalk.RoutedPacket{Protocol: cmp.Or(r.Protocol, unix.IPPROTO_TCP), Selector: r.Selector}, formatSelector(r.Selector)}
		if r.Owner == routeProtocol || !slices.Contains([]uint8{unix.IPPROTO_TCP, unix.IPPROTO_UDP}, p.Protocol) {
			continue
		}
		switch i := slices.IndexFunc(own, r.From.Contains); {
		case i >= 0 || !r.From.IsValid():
			p.Source = own[max(i, 0)]
		case p.condition != "":
			p.Source, p.condition = r.From.Addr(), fmt.Sprintf("from %s %s", r.From.Addr(), p.condition)
		case slices.ContainsFunc(local, r.From.Overlaps):
			p.Source, p.In = c.findPodIn(fib, r.From)
		}
		switch {
		case !p.Source.IsValid(), slices.Contains(ordinary, p), slices.Contains(selected, p):
		case p.condition == "":
			ordinary = append(ordinary, p)
		default:
			selected = append(selected, p)
		}
	}
	return ordinary, selected
}

// findPodIn returns the IP and the interface of a local pod in a prefix, or zero values.
func (c *RouteCheck) findPodIn(fib netwalk.FIB, prefix netip.Prefix) (netip.Addr, string) {
	for key, r := range fib.Routes {
		if key.Table == unix.RT_TABLE_MAIN && r.Type == unix.RTN_UNICAST && key.To.IsSingleIP() && prefix.Contains(key.To.Addr()) {
			return key.To.Addr(), c.linkName(r.LinkIndex)
		}
	}
	return netip.Addr{}, ""
}

// formatSelector formats a selector like `ip rule`. It returns "" for an unmarked packet of the node itself.
func formatSelector(s netwalk.Selector) string {
	parts := []string{fmt.Sprintf("fwmark %#x", s.Mark), "iif " + s.In, fmt.Sprint("sport ", s.SourcePort), fmt.Sprint("dport ", s.DestinationPort)}
	unset := []string{"fwmark 0x0", "iif ", "iif lo", "sport 0", "dport 0"}
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return slices.Contains(unset, part) }), " ")
}

func (c *RouteCheck) conflictsOf(fib netwalk.FIB, packets []samplePacket, cidrs, local []netip.Prefix) (out []overlay.RouteConflict) {
	foreign := foreignDestinations(fib)
	for _, cidr := range cidrs {
		for _, to := range sampleIPs(cidr, foreign) {
			for _, p := range packets {
				rule, route := fib.Lookup(p.RoutedPacket, to)
				// The evidence for a conflict with a condition is a misrouted packet, and only a unicast route yields one.
				unprovable := p.condition != "" && route.Type != unix.RTN_UNICAST
				if rule != nil && !unprovable && overrides(route, cidr, local) {
					out = addConflict(out, overlay.RouteConflict{Rule: rule.Priority, Table: route.Table, Route: c.formatRoute(route), Selector: p.condition}, cidr)
				}
			}
		}
	}
	return out
}

// foreignDestinations returns the destination prefixes of the rules, and of the routes that are not Kith's, sorted.
func foreignDestinations(fib netwalk.FIB) (prefixes []netip.Prefix) {
	for key, r := range fib.Routes {
		if r.Protocol != routeProtocol {
			prefixes = append(prefixes, key.To)
		}
	}
	for _, r := range fib.Rules {
		prefixes = append(prefixes, r.To)
	}
	slices.SortFunc(prefixes, netip.Prefix.Compare)
	return slices.Compact(prefixes)
}

// sampleIPs returns the IPs to look up for cidr: its first pod IP, and one IP in each of the prefixes inside it.
func sampleIPs(cidr netip.Prefix, prefixes []netip.Prefix) []netip.Addr {
	first := overlay.MeshAddress(cidr).Next()
	if !cidr.Contains(first) {
		return nil
	}
	out := []netip.Addr{first}
	for _, p := range prefixes {
		if cidr.Contains(p.Addr()) && first.Less(p.Addr()) {
			out = append(out, overlay.MeshAddress(p))
		}
	}
	return out
}

// overrides reports whether the result of a lookup diverts packets away from the pods in cidr. local lists this node's
// pod CIDRs.
func overrides(r netlink.Route, cidr netip.Prefix, local []netip.Prefix) bool {
	switch {
	case r.Protocol == routeProtocol, r.Type == unix.RTN_BROADCAST, r.Type == unix.RTN_ANYCAST:
		return false
	case slices.Contains(local, cidr):
		// A route in the main table cannot override a local pod, because the pod's host route is always the longest
		// match there.
		return r.Table != unix.RT_TABLE_MAIN && r.Type != unix.RTN_LOCAL
	}
	// A wider route in the main table is not a conflict. It can match only while Kith's own route is missing, and that
	// route will be restored.
	return r.Table != unix.RT_TABLE_MAIN || toPrefix(*r.Dst).Bits() >= cidr.Bits()
}

func addConflict(all []overlay.RouteConflict, c overlay.RouteConflict, cidr netip.Prefix) []overlay.RouteConflict {
	i := slices.IndexFunc(all, func(have overlay.RouteConflict) bool { return have.String() == c.String() })
	switch {
	case i >= 0:
		all[i].CIDRs = slices.Compact(append(all[i].CIDRs, cidr))
	case len(all) < maxConflicts:
		c.CIDRs = []netip.Prefix{cidr}
		all = append(all, c)
	}
	return all
}

// formatRoute formats a route like `ip route`.
func (c *RouteCheck) formatRoute(r netlink.Route) string {
	if r.Dst == nil {
		return ""
	}
	text := r.Dst.String()
	kind := map[int]string{unix.RTN_BLACKHOLE: "blackhole", unix.RTN_UNREACHABLE: "unreachable", unix.RTN_PROHIBIT: "prohibit"}[r.Type]
	if kind != "" {
		return kind + " " + text
	}
	if r.Type == unix.RTN_LOCAL {
		text = "local " + text
	}
	for _, hop := range append(r.MultiPath, &netlink.NexthopInfo{LinkIndex: r.LinkIndex, Gw: r.Gw}) {
		if hop.Gw != nil {
			text += " via " + hop.Gw.String()
		}
		if name := c.linkName(hop.LinkIndex); name != "" {
			text += " dev " + name
		}
	}
	return text
}
