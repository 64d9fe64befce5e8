package netwalk

import (
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
)

// The flags of struct xt_rpfilter_info.
const (
	rpfilterLoose     = 1 << 0
	rpfilterValidMark = 1 << 1
	rpfilterInvert    = 1 << 3
)

// priorityArrivalMark is the prerouting priority at which Kith's table first marks a packet.
const priorityArrivalMark = -100000

// These equal overlay.UnderlayMark and overlay.TunnelMark. Importing them would form a cycle with overlay/wireguard.
const underlayMark, tunnelMark = 0x4b000000, 0x49000000

var meshDevices = []string{"kith0", "kith1"}

// reversePathCheck is a firewall's lookup of the route to a packet's source.
type reversePathCheck struct {
	strict   bool // the route must use the interface on which the packet arrived
	usesMark bool
	iptables bool // the rpfilter match, as opposed to the fib expression
}

// setsReversePathMark reports whether o is one of Kith's base chains that set the packet mark for reverse path checks.
// These chains drop nothing.
func (o nftObject) setsReversePathMark() bool {
	return o.family == unix.NFPROTO_INET && o.table == "kith" && slices.Contains([]string{
		"node_origin", "node_arrival", "node_steer", "gateway_origin", "lane_origin", "lane_routing", "lane_forward", "lane_forwarded",
	}, o.name)
}

func (l link) isMeshDevice() bool { return slices.Contains(meshDevices, l.name) }

func (e *ruleEval) matchRPFilter(flags uint8) bool {
	back, known := e.reversePath(reversePathCheck{strict: flags&rpfilterLoose == 0, usesMark: flags&rpfilterValidMark != 0, iptables: true})
	e.uncertain = e.uncertain || !known
	return !known || (back != link{}) != (flags&rpfilterInvert != 0)
}

// reversePath returns the interface that a check finds, or no interface if the check fails.
//
// The kernel's lookup has no ports. For IPv6 it has the packet's protocol. For IPv4 it has none in the rpfilter match,
// and in the fib expression that depends on the kernel's version.
func (e *ruleEval) reversePath(c reversePathCheck) (back link, known bool) {
	p := e.packet
	if e.assumeReversePath != nil && !e.assumeReversePath(c, e.verdict.rule) {
		return link{}, true
	} else if e.assumeReversePath != nil || p.viaLoopback {
		return p.in, true
	}
	q := routeQuery{tuple: tuple{destination: netip.AddrPortFrom(p.source.Addr(), 0)}, protocol: e.Protocol}
	if q.protocol == unix.IPPROTO_SCTP { // RTM_GETROUTE does not accept SCTP, which Kith routes like TCP
		q.protocol = unix.IPPROTO_TCP
	}
	if to := p.destination.Addr(); to.Is6() || e.kernel.addressType(to) == unix.RTN_LOCAL { // an IPv4 query needs a local source
		q.source = netip.AddrPortFrom(to, 0)
	}
	if c.usesMark {
		q.mark = p.mark
	}
	r, err := e.kernel.lookupRoute(q)
	if e.kernel.family == unix.AF_INET && r.link.isMeshDevice() && q.mark&tunnelMark != tunnelMark {
		// An IPv4 query always has a protocol. UnderlayMark skips the routing rules that depend on it.
		withProtocol := r.link
		q.mark |= underlayMark
		r, err = e.kernel.lookupRoute(q)
		if !c.iptables && c.strict && r.link != withProtocol {
			return link{}, false
		}
	}
	switch {
	case err != nil || r.isLocal():
		return link{}, false
	case !c.strict || r.link == p.in:
		return r.link, true
	}
	// Outside the mesh, the route may have further next hops, which the query does not return.
	return link{}, r.link.isMeshDevice() || p.in.isMeshDevice()
}

// ReversePathSample is a sample of the traffic of one feature in one IP family.
type ReversePathSample struct {
	Source, Destination netip.Addr
	// TunnelOnly is set if packets from Source never arrive outside the tunnel.
	TunnelOnly bool
}

// ReversePathChecks is the result of a search for the reverse path checks that apply to one sample.
type ReversePathChecks struct {
	// Strict is set if the sample's packets must pass a strict check.
	Strict bool
	// Conflicts describes the strict checks that do not see Kith's packet mark, sorted. Only that mark selects the
	// route on which a packet arrived, so such a check drops a part of the traffic.
	Conflicts []string
}

// FindChecks searches the firewalls of the calling thread's network namespace. The result does not depend on Kith's
// routes and rules, which need not exist yet.
func (s ReversePathSample) FindChecks() (found ReversePathChecks, err error) {
	f, err := OpenFirewalls(s.Source)
	if err != nil {
		return found, fmt.Errorf("search for reverse path checks: %w", err)
	}
	defer f.Close()
	k := f.kernel
	arrivals := []link{f.linkOrPlaceholder(meshDevices[0])}
	t := tuple{netip.AddrPortFrom(s.Source, clientPort), netip.AddrPortFrom(s.Destination, clientPort)}
	if r, err := k.lookupRoute(routeQuery{tuple: tuple{destination: t.source}, mark: underlayMark}); err == nil && !s.TunnelOnly {
		arrivals = append(arrivals, r.link)
	}
	for _, c := range slices.Concat(k.chainsByHook[unix.NF_INET_PRE_ROUTING], k.chainsByHook[unix.NF_INET_LOCAL_IN], k.chainsByHook[unix.NF_INET_FORWARD]) {
		if c.isNAT || c.setsReversePathMark() {
			continue
		}
		for _, in := range arrivals {
			for _, phase := range []handshakePhase{phaseRequest, phaseAck} {
				strict, conflicts := k.checksInChain(c, packet{tuple: t, in: in, phase: phase})
				found.Strict, found.Conflicts = found.Strict || strict, append(found.Conflicts, conflicts...)
			}
		}
	}
	slices.Sort(found.Conflicts)
	found.Conflicts = slices.Compact(found.Conflicts)
	return found, nil
}

// checksInChain reports whether c accepts p only if a strict check passes. It also describes those of the checks that
// do not see Kith's mark.
func (k *kernelReader) checksInChain(c baseChain, p packet) (strict bool, conflicts []string) {
	mayAccept := func(assume func(reversePathCheck, Rule) bool) bool {
		var options alternatives
		for more := true; more && options.rulesEvaluated <= maxRuleEvaluations; more = options.next() {
			w := k.walkOf(unix.IPPROTO_TCP, p)
			w.alternatives, w.assumeReversePath = &options, assume
			if _, err := w.runBaseChain(c); err == nil || checkFromError(err).Result != agentapi.CheckFailed {
				return true
			}
		}
		return false
	}
	failWithoutMark := func(check reversePathCheck, r Rule) bool {
		seesMark := check.usesMark && (c.hook != unix.NF_INET_PRE_ROUTING || c.priority > priorityArrivalMark)
		// The IPv4 rpfilter match always finds the route outside the tunnel, because its lookup has no protocol.
		findsUnderlay := check.iptables && k.family == unix.AF_INET && !p.in.isMeshDevice()
		if !check.strict || seesMark || findsUnderlay {
			return true
		}
		conflicts = append(conflicts, r.String())
		return false
	}
	failIfStrict := func(check reversePathCheck, _ Rule) bool { return !check.strict }
	if mayAccept(failIfStrict) || !mayAccept(func(reversePathCheck, Rule) bool { return true }) {
		return false, nil
	}
	if mayAccept(failWithoutMark) {
		return true, nil
	}
	return true, conflicts
}
