package bootrules

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"go4.org/netipx"

	"github.com/kithnet/kith/cni/bootload"
	"github.com/kithnet/kith/overlay"
)

// PodTraffic describes the pod traffic that must not follow a rebooted node's default route.
type PodTraffic struct {
	// NextPodCIDRs may have the pods of nodes that join while this one is down, but also real hosts.
	NextPodCIDRs []netip.Prefix
	// allServices are the Service CIDRs, which follow the default route until kube-proxy has written its rules. services
	// are those that show no sign of real hosts.
	allServices, services []netip.Prefix
	// hiddenGateway ends the exemption of attached networks. See routeHistory.
	hiddenGateway bool

	cidrs    []netip.Prefix   // disjoint
	ranges   []netipx.IPRange // the same IPs
	podCIDRs []netip.Prefix   // of each node
	// nextHops are the node IPs through which only another CNI plugin would route a pod CIDR.
	nextHops []netip.Addr
	// previousInterfaces belong to the plugin that a migration replaces.
	previousInterfaces []string
}

// NewPodTraffic returns the traffic to guard for nodes that overlay.Grant has validated. It covers the cluster's whole
// pod ranges where possible, because nodes can join while this one is down.
func NewPodTraffic(nodes []overlay.Node, bounds overlay.PodCIDRBounds, migration overlay.Migration) PodTraffic {
	g := PodTraffic{previousInterfaces: migration.Interfaces, allServices: bounds.ServiceCIDRs}
	var guarded netipx.IPSetBuilder
	var exempt []netip.Prefix
	for _, podRange := range bounds.PodRanges {
		if bounds.AllowsPodCIDR(podRange, nodes) { // a range with a node or a gateway in it probably has other hosts too
			guarded.AddPrefix(podRange)
		}
	}
	for _, n := range nodes {
		for _, cidr := range n.PodCIDRs {
			guarded.AddPrefix(cidr)
		}
		g.podCIDRs = append(g.podCIDRs, n.PodCIDRs...)
		if migration.Pending(n) {
			exempt = append(exempt, n.PodCIDRs...)
		}
		g.nextHops = append(g.nextHops, n.Addresses...)
	}
	var routers overlay.PodCIDRBounds // without the API server, whose Service has a ClusterIP
	for _, r := range bounds.ReservedRanges {
		exempt = append(exempt, r.Range)
		if mayBeGateway := r.Description != overlay.APIServer; mayBeGateway {
			g.nextHops = slices.DeleteFunc(g.nextHops, r.Range.Contains)
			routers.ReservedRanges = append(routers.ReservedRanges, r)
		}
	}
	g.services = slices.DeleteFunc(slices.Clone(bounds.ServiceCIDRs), func(cidr netip.Prefix) bool { return !routers.AllowsPodCIDR(cidr, nodes) })
	for _, cidr := range exempt {
		guarded.RemovePrefix(cidr)
	}
	set, _ := guarded.IPSet() // an error only names invalid prefixes, which the set omits
	g.cidrs, g.ranges = set.Prefixes(), set.Ranges()
	slices.SortFunc(g.nextHops, netip.Addr.Compare)
	g.nextHops = slices.Compact(g.nextHops)
	return g
}

// podChains is the format string for the part of guardTable that guards pod traffic. Its arguments are the lifetime in
// seconds, and the rules that depend on the node.
// The postrouting hook sees local and forwarded packets with their final route, after DNAT and IPVS.
//
// A TCP reply is for a host that only shares the pod range, such as an SSH client. The next hop reveals a route that
// is meant for the destination. It is in a pod CIDR for an attached network or another plugin's overlay, and it is a
// node for a plugin that routes directly. The first test needs Ethernet, because on a point-to-point link, even the
// default route has the destination as its next hop.
//
// The next blocks and the Service CIDRs may have a host that the agent needs to start, so only UDP is dropped there.
// TCP sends no data unless a real host answers. In the next blocks, DNS and NTP pass too, unless they are for a
// Service.
const podChains = `	set pods4 { type ipv4_addr; flags interval, timeout; timeout %.0[1]fs; }
	set pods6 { type ipv6_addr; flags interval, timeout; timeout %.0[1]fs; }
	set next_blocks4 { type ipv4_addr; flags interval, timeout; timeout %.0[1]fs; }
	set next_blocks6 { type ipv6_addr; flags interval, timeout; timeout %.0[1]fs; }
	set services4 { type ipv4_addr; flags interval, timeout; timeout %.0[1]fs; }
	set services6 { type ipv6_addr; flags interval, timeout; timeout %.0[1]fs; }
	set next_hops4 { type ipv4_addr; }
	set next_hops6 { type ipv6_addr; }
	chain to_pod {
		oifname "lo" accept
		oifname "kith*" accept
		meta l4proto 6 ct direction reply accept
%[2]s		rt ip nexthop @next_hops4 accept
		rt ip6 nexthop @next_hops6 accept
		counter drop
	}
	chain to_next_block {
		ct status dnat goto to_pod
		udp dport { 53, 123 } accept
		goto to_pod
	}
	chain postrouting {
		type filter hook postrouting priority 130; policy accept;
		ip daddr @pods4 goto to_pod
		ip6 daddr @pods6 goto to_pod
		meta l4proto != 17 accept
		ip daddr @services4 goto to_pod
		ip6 daddr @services6 goto to_pod
		ip daddr @next_blocks4 goto to_next_block
		ip6 daddr @next_blocks6 goto to_next_block
	}
`

func (g PodTraffic) chains(lifetime time.Duration) string {
	var rules strings.Builder
	for _, name := range g.previousInterfaces { // the previous plugin still routes the pod CIDRs of migrated nodes
		fmt.Fprintf(&rules, "\t\toifname %q counter drop\n", name)
	}
	if !g.hiddenGateway {
		rules.WriteString("\t\tmeta oiftype ether rt ip nexthop @pods4 accept\n")
		rules.WriteString("\t\tmeta oiftype ether rt ip6 nexthop @pods6 accept\n")
	}
	return fmt.Sprintf(podChains, lifetime.Seconds(), &rules)
}

// withoutNft returns the same rules as chains and elements, for hosts that cannot load those.
func (g PodTraffic) withoutNft(lifetime time.Duration) bootload.PodTraffic {
	return bootload.PodTraffic{
		Lifetime: lifetime, Ranges: g.ranges, NextHops: g.nextHops, PreviousInterfaces: g.previousInterfaces, HiddenGateway: g.hiddenGateway,
		NextPodCIDRs: setOf(g.NextPodCIDRs).Ranges(), Services: setOf(g.services).Ranges(),
	}
}

func setOf(cidrs []netip.Prefix) *netipx.IPSet {
	var b netipx.IPSetBuilder
	for _, cidr := range cidrs {
		b.AddPrefix(cidr)
	}
	set, _ := b.IPSet() // as in NewPodTraffic
	return set
}

func (g PodTraffic) elements() string {
	return addCIDRs("pods", g.cidrs) + addCIDRs("next_blocks", g.NextPodCIDRs) + addCIDRs("services", g.services) + addAddresses("next_hops", g.nextHops)
}

func addCIDRs(setPrefix string, cidrs []netip.Prefix) string {
	var v4, v6 []string
	for _, cidr := range setOf(cidrs).Prefixes() { // nft refuses overlapping elements
		if cidr.Addr().Is4() {
			v4 = append(v4, cidr.String())
		} else {
			v6 = append(v6, fmt.Sprintf("%s/%d", cidr.Addr().StringExpanded(), cidr.Bits()))
		}
	}
	return addElements(setPrefix+"4", v4) + addElements(setPrefix+"6", v6)
}
