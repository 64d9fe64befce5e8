// Package nldump repeats netlink dumps that a concurrent change has interrupted.
//
// The kernel sends a large dump in several parts. If the objects change in between, it sets NLM_F_DUMP_INTR, and the
// result may lack or repeat objects (Documentation/userspace-api/netlink/intro.rst). That is common while pods start
// and stop. All functions work in the calling thread's network namespace.
//
// Out of scope: dumps of conntrack entries and sockets, which change constantly and are never a consistent snapshot.
package nldump

import (
	"errors"
	"time"

	"github.com/vishvananda/netlink"
)

// Retry gives up once it has reached both limits. The duration lets a fast dump outlast a burst of changes, and the
// count gives a slow dump enough attempts.
const (
	minAttempts = 50
	minDuration = 5 * time.Second
)

// ErrInterrupted is the error of an interrupted dump.
var ErrInterrupted = netlink.ErrDumpInterrupted

// Retry calls dump until its error is not ErrInterrupted. If the interruptions do not stop, Retry returns that error
// together with the last, inconsistent result.
func Retry[T any](dump func() (T, error)) (T, error) {
	start := time.Now()
	for attempts := 1; ; attempts++ {
		result, err := dump()
		if !errors.Is(err, ErrInterrupted) || attempts >= minAttempts && time.Since(start) >= minDuration {
			return result, err
		}
	}
}

// Links lists all interfaces.
func Links() ([]netlink.Link, error) { return Retry(netlink.LinkList) }

// Addresses lists the IPs of an interface, or of all interfaces if link is nil.
func Addresses(link netlink.Link, family int) ([]netlink.Addr, error) {
	return Retry(func() ([]netlink.Addr, error) { return netlink.AddrList(link, family) })
}

// Neighbors lists the neighbor entries of an interface, or of all interfaces if linkIndex is 0.
func Neighbors(linkIndex, family int) ([]netlink.Neigh, error) {
	return Retry(func() ([]netlink.Neigh, error) { return netlink.NeighList(linkIndex, family) })
}

// Routes lists the main table's routes through an interface, or through any interface if link is nil.
func Routes(link netlink.Link, family int) ([]netlink.Route, error) {
	return Retry(func() ([]netlink.Route, error) { return netlink.RouteList(link, family) })
}

// RoutePerNextHop lists a route of the main table for each next hop. It drops the other routes while it reads them,
// because a node that speaks BGP may have a million. A route whose gateway is its own destination is listed besides.
func RoutePerNextHop() ([]netlink.Route, error) {
	type nextHop struct {
		link          int
		gateway       string
		isDestination bool
	}
	return Retry(func() (routes []netlink.Route, err error) {
		seen := map[nextHop]bool{}
		err = netlink.RouteListFilteredIter(netlink.FAMILY_ALL, &netlink.Route{}, 0, func(r netlink.Route) bool {
			before := len(seen)
			seen[nextHop{r.LinkIndex, string(r.Gw), r.Dst != nil && r.Dst.IP.Equal(r.Gw)}] = true
			for _, hop := range r.MultiPath {
				seen[nextHop{link: hop.LinkIndex, gateway: string(hop.Gw)}] = true
			}
			if len(seen) > before {
				routes = append(routes, r)
			}
			return true
		})
		return routes, err
	})
}

// RoutesOfAllTables lists the routes of every routing table.
func RoutesOfAllTables(family int) ([]netlink.Route, error) {
	return Retry(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(family, &netlink.Route{}, netlink.RT_FILTER_TABLE) // table 0 matches any table
	})
}

// Rules lists the policy routing rules.
func Rules(family int) ([]netlink.Rule, error) {
	return Retry(func() ([]netlink.Rule, error) { return netlink.RuleList(family) })
}
