package wireguard

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linkwatch"
	"github.com/kithnet/kith/overlay"
)

// maxConflicts limits how many conflicts are reported per IP family, because another CNI plugin may have left a route
// for every node.
const maxConflicts = 10

// RouteCheck finds routes and rules that take precedence over Kith's, by asking the kernel to look up pod IPs. The
// lookups simulate an unmarked packet from the node's mesh IP, and from each node IP or pod that a rule selects by its
// source. If these find nothing, it evaluates the rules for packets with each mark, input interface and port that a
// rule selects.
type RouteCheck struct {
	nodeIPs            *func() []netip.Addr // a pointer, so that RouteCheck stays comparable
	rtnetlink          *netlink.Handle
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
	return &RouteCheck{rtnetlink: links, watch: watch, ownInterfacePrefix: ownInterfaces}, nil
}

// UseNodeIPs sets the function that returns the local node's IPs, from which the node replies to pods and connects to
// Services. Call it before Conflicts.
func (c *RouteCheck) UseNodeIPs(nodeIPs func() []netip.Addr) { c.nodeIPs = &nodeIPs }

// Run watches routes and rules until ctx is canceled.
func (c *RouteCheck) Run(ctx context.Context) error { return c.watch.Run(ctx, c.mayConflict) }

// Changed returns a channel that fires when there may be a new conflict with the last checked mesh. It supports only
// one receiver.
func (c *RouteCheck) Changed() <-chan struct{} { return c.watch.Changed() }

// Close closes the sockets.
func (c *RouteCheck) Close() error {
	c.rtnetlink.Close()
	return c.watch.Close()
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
	case isOwnRoute(m), bits > 0 && !slices.ContainsFunc(*cidrs, netip.PrefixFrom(dst, bits).Overlaps):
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
	cidrs := slices.Clone(mesh.Unreachable)
	for _, r := range mesh.Routes {
		if r.Table != overlay.EgressTable && !overlay.IsLaneTable(r.Table) {
			cidrs = append(cidrs, r.CIDR)
		}
	}
	c.checkedCIDRs.Store(&cidrs)
	var out []overlay.RouteConflict
	var selectors []netip.Prefix
	for _, src := range overlay.MeshAddresses(mesh.Unreachable) {
		ofFamily := slices.DeleteFunc(slices.Clone(cidrs), func(p netip.Prefix) bool { return p.Addr().Is4() != src.Is4() })
		f, err := readFIB(c.rtnetlink, src, ofFamily)
		if err != nil {
			return out, err
		}
		sources := []fib{f}
		if c.nodeIPs != nil {
			sources = append(sources, f.withSelectedSources((*c.nodeIPs)())...)
		}
		for _, selector := range f.podSourcePrefixes(mesh.Unreachable) {
			selectors = append(selectors, selector)
			if fromPod, ok := f.withPodSourceIn(selector); ok && len(sources) <= maxConflicts {
				sources = append(sources, fromPod)
			}
		}
		c.podSourcePrefixes.Store(new(slices.Clone(selectors)))
		conflicts, err := c.conflictsIn(sources, ofFamily, mesh.Unreachable, c.lookup)
		if selected := f.withRuleSelectors(); err == nil && len(conflicts) == 0 && len(selected) > 0 {
			conflicts, err = c.conflictsIn(selected, ofFamily, mesh.Unreachable, findDiversion)
		}
		if out = append(out, conflicts...); err != nil {
			return out, err
		}
	}
	return out, nil
}

func (c *RouteCheck) conflictsIn(sources []fib, cidrs, local []netip.Prefix, lookup func(fib, netip.Addr) (routeMatch, bool, error)) ([]overlay.RouteConflict, error) {
	var out []overlay.RouteConflict
	for _, cidr := range cidrs {
		for _, dst := range sources[0].sampleIPs(cidr) {
			for _, f := range sources {
				hit, found, err := lookup(f, dst)
				if err != nil {
					return out, err
				}
				if found && hit.overrides(cidr, local) {
					out = addConflict(out, overlay.RouteConflict{Rule: hit.rule, Table: hit.route.Table, Route: c.formatRoute(hit.route), Selector: f.selected.String()}, cidr)
				}
			}
		}
	}
	return out, nil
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

// lookup returns the route that the kernel selects for dst, and the rule that selected its table.
func (c *RouteCheck) lookup(f fib, dst netip.Addr) (routeMatch, bool, error) {
	routes, err := c.rtnetlink.RouteGetWithOptions(dst.AsSlice(), &netlink.RouteGetOptions{SrcAddr: f.src.AsSlice(), IifIndex: f.podLinkIndex, FIBMatch: true})
	var errno unix.Errno
	switch {
	case errors.As(err, &errno) && slices.Contains([]unix.Errno{unix.EINVAL, unix.EACCES, unix.EHOSTUNREACH, unix.ENETUNREACH}, errno):
		hit, found := f.findRejection(dst, errno)
		return hit, found, nil
	// rp_filter rejects the packet, or the pod has just stopped
	case f.podLinkIndex != 0 && (errno == unix.EXDEV || errno == unix.ENODEV):
		return routeMatch{}, false, nil
	case err != nil:
		return routeMatch{}, false, fmt.Errorf("look up the route to %s: %w", dst, err)
	case len(routes) == 0:
		return routeMatch{}, false, nil
	}
	return routeMatch{f.ruleFor(routes[0].Table, dst), routes[0]}, true, nil
}

// formatRoute formats a route like `ip route`.
func (c *RouteCheck) formatRoute(r netlink.Route) string {
	if r.Dst == nil {
		return ""
	}
	text := r.Dst.String()
	if kind := rejectKind(r); kind != "" {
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
