package netwalk

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// FindProxies returns the TPROXY rules, and the NAT rules that lead to the node, that may apply to some of t. It omits
// NAT of the node's IPs, which forwards a port, and of single link-local IPs, with which a node serves cloud metadata.
func (f *Firewalls) FindProxies(t Traffic, isLocal func(netip.Addr) bool) []Rule {
	proxies := f.findTPROXY(t)
	// Listing a large set takes seconds, so a first pass checks whether any NAT rule is suspect.
	withoutSets, withSets := natPass{}, natPass{listsSets: true}
	if len(f.findNATToNode(t, isLocal, withoutSets)) == 0 {
		return proxies
	}
	return append(proxies, f.findNATToNode(t, isLocal, withSets)...)
}

func (f *Firewalls) findTPROXY(t Traffic) []Rule {
	s := search{Firewalls: f, wanted: Rule.isTPROXY, follows: matchesUnknown, includesNAT: true}
	return s.inHooks(t, unix.NF_INET_PRE_ROUTING)
}

// natPass configures one search for the NAT rules that lead to the node.
type natPass struct {
	listsSets bool // search.omitsDestination also applies to the elements of sets
}

func (f *Firewalls) findNATToNode(t Traffic, isLocal func(netip.Addr) bool, pass natPass) []Rule {
	s := search{Firewalls: f, natPass: pass, follows: matchesUnknown, includesNAT: true}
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
