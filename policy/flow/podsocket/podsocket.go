// Package podsocket finds the address that a local pod connected to, on kernels that do not report it with a denied
// packet.
//
// Policies see a packet after DNAT. Without CONFIG_NETFILTER_NETLINK_GLUE_CT, NFLOG attaches no conntrack entry to it,
// and the entry of a dropped first packet is never stored. The pod's socket is then the only place that has the
// Service's address.
//
// Invariant: lookups are limited per pod and per node, because each one walks the kernel's table of sockets.
package podsocket

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/containernetworking/plugins/pkg/ns"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/sockdiag"
	"github.com/kithnet/kith/policy/flow"
)

// maxPerPod and maxPerNode limit the lookups in each period. A lookup's result is reused for the rest of the period.
const (
	period     = 2 * time.Second
	maxPerPod  = 8
	maxPerNode = 24
)

// Resolver completes denied packets with their original destination. It is not safe for concurrent use.
type Resolver struct {
	Attachments func() []cni.Attachment

	periodEnd    time.Time
	results      map[flow.Connection]netip.AddrPort
	lookupsByPod map[netip.Addr]int
}

// SetServices sets the Service of each packet that came without a conntrack entry, if its pod still has a connected
// socket with another destination.
func (r *Resolver) SetServices(denied []flow.KernelEvent) {
	pods := sync.OnceValue(r.Attachments)
	for i, e := range denied {
		if e.FromHeaders && (e.Protocol == unix.IPPROTO_TCP || e.Protocol == unix.IPPROTO_UDP) {
			denied[i].Service = r.originalDestination(e.Connection, pods())
		}
	}
}

func (r *Resolver) originalDestination(c flow.Connection, pods []cni.Attachment) netip.AddrPort {
	if now := time.Now(); !now.Before(r.periodEnd) {
		*r = Resolver{r.Attachments, now.Add(period), map[flow.Connection]netip.AddrPort{}, map[netip.Addr]int{}}
	}
	source := c.Source.Addr()
	if result, known := r.results[c]; known || len(r.results) >= maxPerNode || r.lookupsByPod[source] >= maxPerPod {
		return result
	}
	i := slices.IndexFunc(pods, func(a cni.Attachment) bool { return slices.Contains(a.Addresses, source) })
	if i < 0 {
		return netip.AddrPort{}
	}
	r.lookupsByPod[source]++
	var remotes []netip.AddrPort
	// After an error, such as for a pod that was just deleted, the destination is unknown.
	err := ns.WithNetNSPath(pods[i].Netns, func(ns.NetNS) (err error) {
		remotes, err = remoteAddresses(unix.AF_INET6, c)
		if len(remotes) == 0 && source.Is4() {
			remotes, err = remoteAddresses(unix.AF_INET, c)
		}
		return err
	})
	r.results[c] = netip.AddrPort{}
	if err == nil && len(remotes) == 1 && remotes[0] != c.Destination {
		r.results[c] = remotes[0]
	}
	return r.results[c]
}

// maxSocketsPerLookup limits the sockets that are read for one port, so that a pod cannot make a lookup expensive.
const maxSocketsPerLookup = 32

// remoteAddresses returns the destinations of the sockets of one family that have the source of c, in the calling
// thread's network namespace. An IPv6 socket may have an IPv4 connection.
func remoteAddresses(family uint8, c flow.Connection) (remotes []netip.AddrPort, err error) {
	sockets, err := sockdiag.List(sockdiag.Query{
		Family: family, Protocol: c.Protocol, States: sockdiag.Established | sockdiag.SynSent, LocalPort: c.Source.Port(), Limit: maxSocketsPerLookup,
	})
	for _, s := range sockets {
		if s.Local == c.Source {
			remotes = append(remotes, s.Remote)
		}
	}
	return remotes, err
}
