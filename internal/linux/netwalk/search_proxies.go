package netwalk

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
)

// NodeIPs classifies the destinations of NAT rules.
type NodeIPs struct {
	IsLocal func(netip.Addr) bool
	// MayFloat reports whether an IP may be a floating IP for which the node is the standby.
	MayFloat func(netip.Addr) bool
}

// FindProxies returns the TPROXY rules, and the NAT rules that lead to the node, that may apply to some of t. It omits
// NAT of the node's IPs, which forwards a port, and of single link-local IPs, with which a node serves cloud metadata.
//
// A NAT rule is undecided if it may be a port forward too: it applies to t only through an IP that may float, or
// through a condition that cannot be evaluated, such as an ipset or a mark.
//
// A rule for a link-local IP only gives a second address to a server that pods can reach at the node's IP, and policies
// evaluate it by that IP. A rule that matches the node's IPs by a CIDR, or in a concatenation with the source IP or the
// interface, counts as a port forward only if it also requires a local destination. An IP may float if it is in the
// node's subnets, or is another node's secondary address.
func (f *Firewalls) FindProxies(t Traffic, ips NodeIPs) (proxies, undecided []Rule) {
	proxies = f.findTPROXY(t)
	find := func(pass natPass) []Rule { return f.findNATToNode(t, ips.IsLocal, pass) }
	// Listing a large set takes seconds, so a first pass checks whether any NAT rule is suspect.
	if candidates := find(natPass{}); len(candidates) == 0 {
		return proxies, nil
	}
	possible := find(natPass{listsSets: true})
	ifSourceUnlisted := find(natPass{listsSets: true, assumes: &assumptions{floats: ips.MayFloat}})
	ifSourceListed := find(natPass{listsSets: true, assumes: &assumptions{floats: ips.MayFloat, ipsetsHaveSource: true}})
	for _, r := range possible {
		if slices.ContainsFunc(ifSourceUnlisted, r.Equal) && slices.ContainsFunc(ifSourceListed, r.Equal) {
			proxies = append(proxies, r)
		} else {
			undecided = append(undecided, r)
		}
	}
	return proxies, undecided
}

func (f *Firewalls) findTPROXY(t Traffic) []Rule {
	s := search{Firewalls: f, wanted: Rule.isTPROXY, minCoverage: matchesUnknown, includesNAT: true}
	return s.inHooks(t, unix.NF_INET_PRE_ROUTING)
}

// natPass configures one search for the NAT rules that lead to the node.
type natPass struct {
	listsSets bool         // search.omitsDestination also applies to the elements of sets
	assumes   *assumptions // if nil, a condition that cannot be evaluated may be true or false
}

// assumptions decide the conditions that cannot be evaluated, as they would be for a port forward: the traffic has no
// mark, its destination is in no ipset, and any other such condition is false.
type assumptions struct {
	floats           func(netip.Addr) bool // such an IP counts as the node's, if a rule or set names it singly
	ipsetsHaveSource bool
}

func (p natPass) assumesFloating(ip netip.Addr) bool { return p.assumes != nil && p.assumes.floats(ip) }

// decide returns the assumed coverage of an expression whose coverage is unknown.
func (a *assumptions) decide(x nfnetlink.Expression) coverage {
	switch {
	case isExtension(x, "set"):
		// a field offset in struct xt_set_info, and the flags IPSET_INV_MATCH and IPSET_DIM_ONE_SRC
		const flagsAt, inverted, bySource = 3, 1 << 0, 1 << 1
		flags := cStruct(x.Bytes(unix.NFTA_MATCH_INFO)).u8(flagsAt)
		isListed := a.ipsetsHaveSource && flags&bySource != 0
		if isInverted := flags&inverted != 0; isListed != isInverted {
			return matchesAll
		}
		return matchesNone
	case x.Name == "match", x.Name == "cmp":
		return matchesNone
	}
	return matchesUnknown
}

func (f *Firewalls) findNATToNode(t Traffic, isLocal func(netip.Addr) bool, pass natPass) []Rule {
	s := search{Firewalls: f, natPass: pass, minCoverage: matchesUnknown, includesNAT: true}
	s.wanted = func(r Rule) bool { return r.isRedirect() || slices.ContainsFunc(s.dnatTargets(r), isLocal) }
	s.omitsDestination = func(ip netip.Addr) bool { return isLocal(ip) || ip.IsLinkLocalUnicast() }
	return s.inHooks(t, unix.NF_INET_PRE_ROUTING)
}

// dnatTargets returns the IPs to which a rule may translate a destination.
func (s *search) dnatTargets(r Rule) (targets []netip.Addr) {
	for _, x := range r.Expressions {
		if x.Name == "lookup" && x.Has(unix.NFTA_LOOKUP_DREG) && r.isDNAT() {
			for _, element := range s.elementsOf(r.chain.inSameTable(x.Text(unix.NFTA_LOOKUP_SET))) {
				data := element.Nested(unix.NFTA_SET_ELEM_DATA).Bytes(unix.NFTA_DATA_VALUE) // an IP, a port, or both
				ip, _ := netip.AddrFromSlice(data[:min(len(data), s.low.packet.destination.Addr().BitLen()/8)])
				targets = append(targets, ip)
			}
		}
	}
	_, v := s.match(r)
	return append(targets, v.dnatTarget.Addr())
}
