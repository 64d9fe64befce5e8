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
	"encoding/binary"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/containernetworking/plugins/pkg/ns"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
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

// Complete sets the Service of each packet that came without a conntrack entry, if its pod still has a connected socket
// with another destination.
func (r *Resolver) Complete(denied []flow.Sight) {
	pods := sync.OnceValue(r.Attachments)
	for i, s := range denied {
		if s.FromHeaders && (s.Protocol == unix.IPPROTO_TCP || s.Protocol == unix.IPPROTO_UDP) {
			denied[i].Service = r.originalDestination(s.Connection, pods())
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

// The layout of struct inet_diag_req_v2 and of the start of struct inet_diag_msg (linux/inet_diag.h).
const (
	requestLen, requestStatesAt, requestSourcePortAt = 56, 4, 8
	replyPortsAt, replySourceAt, replyRemoteAt       = 4, 8, 24
	replyMinLen                                      = replyRemoteAt + 16
	// connectedStates selects ESTABLISHED, which is also the state of a connected UDP socket, and SYN_SENT.
	connectedStates = 1<<unix.BPF_TCP_ESTABLISHED | 1<<unix.BPF_TCP_SYN_SENT
)

// remoteAddresses returns the destinations of the sockets of one family that have the source of c, in the calling
// thread's network namespace. An IPv6 socket may have an IPv4 connection. It reads only the first part of the dump, so
// that a pod with many sockets cannot make it expensive.
func remoteAddresses(family uint8, c flow.Connection) ([]netip.AddrPort, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return nil, err
	}
	defer func() { _ = unix.Close(fd) }()
	body := make([]byte, requestLen)
	body[0], body[1] = family, c.Protocol
	binary.NativeEndian.PutUint32(body[requestStatesAt:], connectedStates)
	binary.BigEndian.PutUint16(body[requestSourcePortAt:], c.Source.Port())
	header, err := binary.Append(nil, binary.NativeEndian, unix.NlMsghdr{
		Len: unix.NLMSG_HDRLEN + requestLen, Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST | unix.NLM_F_DUMP,
	})
	if err != nil {
		return nil, err
	}
	if err := unix.Sendto(fd, append(header, body...), 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return nil, err
	}
	// The kernel queues the first part before sendto returns.
	buffer := make([]byte, 8<<10)
	n, _, err := unix.Recvfrom(fd, buffer, unix.MSG_DONTWAIT)
	if err != nil {
		return nil, err
	}
	messages, err := syscall.ParseNetlinkMessage(buffer[:n])
	var remotes []netip.AddrPort
	for _, m := range messages {
		if m.Header.Type != unix.SOCK_DIAG_BY_FAMILY || len(m.Data) < replyMinLen {
			continue
		}
		if parseAddress(family, m.Data[replySourceAt:], m.Data[replyPortsAt:]) == c.Source {
			remotes = append(remotes, parseAddress(family, m.Data[replyRemoteAt:], m.Data[replyPortsAt+2:]))
		}
	}
	return remotes, err
}

func parseAddress(family uint8, ip, port []byte) netip.AddrPort {
	address := netip.AddrFrom16([16]byte(ip)).Unmap()
	if family == unix.AF_INET {
		address = netip.AddrFrom4([4]byte(ip))
	}
	return netip.AddrPortFrom(address, binary.BigEndian.Uint16(port))
}
