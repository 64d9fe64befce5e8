package netwalk

import (
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
)

// The ICMPv6 type and the hop limit of a neighbor solicitation (RFC 4861, section 4.3).
const (
	typeNeighborSolicitation = 135
	solicitationHopLimit     = 255
)

// checkNeighborDiscovery records a doubt if an input chain drops neighbor solicitations on an Ethernet interface toward
// an external client or server. Unlike ARP, they pass through the firewall. The result is not a failure, because a
// cached or static neighbor entry makes the connection work.
func (w *walk) checkNeighborDiscovery() {
	if w.kernel.family != unix.AF_INET6 {
		return
	}
	peers := [2]netip.Addr{phaseRequest: w.Target.Addr(), phaseResponse: w.Source}
	for phase, side := range [2]Side{phaseRequest: w.Server, phaseResponse: w.Client} {
		r := w.routesByPhase[phase]
		if side.Local || len(side.Interfaces) > 0 || r.link.hardwareType != unix.ARPHRD_ETHER {
			continue
		}
		// A router may solicit from its link-local address.
		drop := w.kernel.findSolicitationDrop(r.link, peers[phase])
		if drop != nil && w.kernel.findSolicitationDrop(r.link, netip.MustParseAddr("fe80::1")) != nil {
			w.recordUnknown(agentapi.CheckFirewall, fmt.Sprintf("IPv6 needs neighbor discovery on %s, but for its ICMPv6 type %d, %v",
				r.link.name, typeNeighborSolicitation, drop))
		}
	}
}

// findSolicitationDrop returns what certainly drops a neighbor solicitation from source, or nil.
func (k *kernelReader) findSolicitationDrop(in link, source netip.Addr) (drop error) {
	solicitedNodeGroup := netip.MustParseAddrPort("[ff02::1:ff00:1]:0")
	p := packet{tuple: tuple{netip.AddrPortFrom(source, 0), solicitedNodeGroup}, in: in, untracked: true, isSolicitation: true}
	var options alternatives
	for range maxSampleRuns {
		w := k.walkOf(unix.IPPROTO_ICMPV6, p)
		w.alternatives = &options
		drop = w.runFilterChains(k.chainsByHook[unix.NF_INET_LOCAL_IN])
		if drop == nil || checkFromError(drop).Result != agentapi.CheckFailed {
			return nil
		}
		if !options.next() {
			return drop
		}
	}
	return nil
}
