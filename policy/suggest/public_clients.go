package suggest

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/peercidrs"
)

// minPublicNetworks is the number of unrelated networks (IPv4 /16 or IPv6 /32) with clients from which a port is
// probably public. The clients may still be partners or offices.
const minPublicNetworks = 4

// maxPartnerNetworks is the number of such networks above which a port clearly is public. A traffic history keeps no
// more networks apart, so a higher number would make the result depend on the source of the records.
const maxPartnerNetworks = 8

func hasPrivateIPs(cidr netip.Prefix) bool {
	return slices.ContainsFunc(peercidrs.PrivateRanges(), cidr.Overlaps)
}

// internetOf returns the CIDR that contains all public IPs in the family of a. For IPv6, that is the range from which
// IANA allocates global unicast addresses.
func internetOf(a netip.Addr) netip.Prefix {
	if a.Is6() {
		return netip.MustParsePrefix("2000::/3")
	}
	return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
}

// isPublic reports whether a is a public IP, or the start of a CIDR into which a history has merged all IPs.
func isPublic(a netip.Addr) bool {
	isPrivate := slices.ContainsFunc(peercidrs.PrivateRanges(), func(p netip.Prefix) bool { return p.Contains(a) })
	return internetOf(a).Contains(a) && !isPrivate && !a.IsLinkLocalUnicast() && !a.IsLoopback()
}

// publicPortSet holds the ports of a workload, by portText, whose clients are in so many networks that the port
// probably is public, and the subset that clearly is.
type publicPortSet struct{ likely, certain map[string]bool }

// isUndecided reports whether t has a client on the internet, and the records cannot tell whether its port is public.
func (p publicPortSet) isUndecided(t *trafficGroup) bool {
	if t.peerKindFor(policy.Ingress) != publicClients || p.certain[t.portText()] {
		return false
	}
	return p.likely[t.portText()] || t.from.prefix().IsSingleIP()
}

func (r *Result) publicPorts(s *workload) publicPortSet {
	ports := publicPortSet{map[string]bool{}, map[string]bool{}}
	networks, hasPrivateClients := map[string]map[netip.Prefix]bool{}, map[string]bool{}
	for _, t := range r.trafficOf[s] {
		if t.to.workload == s && t.count() > 0 && t.from.address.IsValid() && t.peerKindFor(policy.Ingress) == externalPeers {
			hasPrivateClients[t.portText()] = true
		}
	}
	for _, t := range r.allowedTrafficOf[s] {
		if t.to.workload != s || t.peerKindFor(policy.Ingress) != publicClients {
			continue
		}
		port, network := t.portText(), providerNetwork(t.from.address)
		if networks[port] == nil {
			networks[port] = map[netip.Prefix]bool{}
		}
		isMerged := t.from.prefix().Bits() < network.Bits()
		if !isMerged {
			networks[port][network] = true
		}
		// A history stored before 0.8.0 may have merged the clients of a private range, such as 100.64.0.0/10, into the
		// /8 around that range.
		mayAllBePrivate := t.from.network.Bits() > 0 && hasPrivateIPs(t.from.network)
		// A history merges networks when its list is full, but private clients take places in that list too.
		provesMany := isMerged && !mayAllBePrivate && !hasPrivateClients[port]
		ports.certain[port] = ports.certain[port] || provesMany || len(networks[port]) > maxPartnerNetworks
		ports.likely[port] = ports.likely[port] || isMerged || len(networks[port]) >= minPublicNetworks
	}
	return ports
}

// internetRule returns a rule for all public IPs in the clients' families.
func (cs *clusterSnapshot) internetRule(clients []*peerPorts) policy.Rule {
	rule := policy.Rule{Name: "the internet, because the clients are in many networks", Ports: clients[0].ports}
	for _, c := range clients {
		block := cs.blockOutsidePods(internetOf(c.address))
		if c.address.Is4() {
			block.Except = outermost(append(block.Except, peercidrs.PrivateRanges()...))
		}
		rule.Peers = append(rule.Peers, policy.Peer{Block: block})
	}
	return rule
}
