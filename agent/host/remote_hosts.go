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

const (
	maxRemoteHosts = 16
	// maxConnectionIdle excludes the connections that the pods of a removed plugin could not close.
	maxConnectionIdle = time.Minute
)

// remoteHosts returns the value of Facts.RemoteHosts. linkNames maps an interface's index to its name.
func (t *taskRunner) remoteHosts(linkNames map[int]string) ([]netip.Addr, error) {
	routeBits := map[netip.Addr]int{}
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, err := sockdiag.List(sockdiag.Query{Family: family, Protocol: unix.IPPROTO_TCP, States: sockdiag.Established, WithIdle: true})
		if err != nil {
			return nil, fmt.Errorf("list TCP connections: %w", err)
		}
		for _, s := range sockets {
			ip := s.Remote.Addr()
			inPodRange := len(t.PodCIDRs) == 0 || supernet.AnyContains(t.PodCIDRs, ip)
			if _, seen := routeBits[ip]; seen || !inPodRange || s.Idle > maxConnectionIdle {
				continue
			}
			// An error means that the node has no route to the host, and so has no traffic to lose.
			routes, _ := netlink.RouteGetWithOptions(ip.AsSlice(), &netlink.RouteGetOptions{FIBMatch: true})
			if len(routes) > 0 && routes[0].Type == unix.RTN_UNICAST && !isKithLink(linkNames[routes[0].LinkIndex]) {
				routeBits[ip] = routeDestination(routes[0]).Bits()
			}
		}
	}
	// Another plugin's pods have narrow routes, and must not displace a host behind the default route.
	hosts := slices.SortedFunc(maps.Keys(routeBits), func(a, b netip.Addr) int { return cmp.Or(routeBits[a]-routeBits[b], a.Compare(b)) })
	return hosts[:min(len(hosts), maxRemoteHosts)], nil
}
