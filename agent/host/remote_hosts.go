package host

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/sockdiag"
	"github.com/kithnet/kith/internal/supernet"
)

const maxRemoteHosts = 16

// remoteHosts returns the value of Facts.RemoteHosts. linkNames maps an interface's index to its name.
func (t *taskRunner) remoteHosts(linkNames map[int]string) (map[netip.Addr]time.Duration, error) {
	idle, routeBits := map[netip.Addr]time.Duration{}, map[netip.Addr]int{}
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, err := sockdiag.List(sockdiag.Query{Family: family, Protocol: unix.IPPROTO_TCP, States: sockdiag.Established, WithIdle: true})
		if err != nil {
			return nil, fmt.Errorf("list TCP connections: %w", err)
		}
		for _, s := range sockets {
			ip := s.Remote.Addr()
			inPodRange := len(t.PodCIDRs) == 0 || supernet.AnyContains(t.PodCIDRs, ip)
			if least, seen := idle[ip]; !inPodRange || seen && least <= s.Idle {
				continue
			}
			// An error means that the node has no route to the host, and so has no traffic to lose.
			routes, _ := netlink.RouteGetWithOptions(ip.AsSlice(), &netlink.RouteGetOptions{FIBMatch: true})
			if len(routes) > 0 && routes[0].Type == unix.RTN_UNICAST && !isKithLink(linkNames[routes[0].LinkIndex]) {
				idle[ip], routeBits[ip] = s.Idle, routeDestination(routes[0]).Bits()
			}
		}
	}
	// Pods must not displace a host behind the default route. Pods have narrow routes, or are idle without a route.
	hosts := slices.SortedFunc(maps.Keys(idle), func(a, b netip.Addr) int { return cmp.Or(routeBits[a]-routeBits[b], cmp.Compare(idle[a], idle[b])) })
	for _, ip := range hosts[min(len(hosts), maxRemoteHosts):] {
		delete(idle, ip)
	}
	return idle, nil
}
