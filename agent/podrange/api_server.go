package podrange

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/sockdiag"
	"github.com/kithnet/kith/internal/supernet"
)

const resolveTimeout = 30 * time.Second

// ResolveHosts returns the addresses of the hosts, each a DNS name or an IP. It skips empty names. After an error, the
// result has the addresses of the other hosts.
func ResolveHosts(ctx context.Context, hosts ...string) (all []netip.Addr, err error) {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	for _, host := range hosts {
		if host == "" {
			continue
		}
		ips, failure := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		err = errors.Join(err, failure)
		for _, ip := range ips {
			all = append(all, ip.Unmap().WithZone(""))
		}
	}
	return all, err
}

// ConnectedAPIServers returns the hosts near the pod CIDRs to which this node has a TCP connection that may be for the
// API server. That finds the address in the kubelet's kubeconfig, a file that the agent cannot read.
func ConnectedAPIServers(serverPorts []uint16, ownPodCIDRs, services []netip.Prefix) (all []netip.Addr, err error) {
	const widestRangeBits = 8
	ports := append([]uint16{443, 6443, 8443}, serverPorts...) // a load balancer's port may differ from its backends'
	var near []netip.Prefix
	for _, cidr := range ownPodCIDRs {
		near = append(near, netip.PrefixFrom(cidr.Addr(), widestRangeBits))
	}
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, failure := sockdiag.List(sockdiag.Query{Family: family, Protocol: unix.IPPROTO_TCP, States: sockdiag.Established})
		if failure != nil {
			err = errors.Join(err, fmt.Errorf("list TCP connections: %w", failure))
		}
		for _, s := range sockets {
			isToPod := supernet.AnyContains(ownPodCIDRs, s.Local.Addr()) // its source is the mesh IP
			isNearHost := supernet.AnyContains(near, s.Remote.Addr()) && !supernet.AnyContains(services, s.Remote.Addr())
			if slices.Contains(ports, s.Remote.Port()) && isNearHost && !isToPod {
				all = append(all, s.Remote.Addr())
			}
		}
	}
	return all, err
}
