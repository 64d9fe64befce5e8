package overlay

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/supernet"
)

// Kith's routing tables. They are empty, and no rule refers to them, unless the cluster uses node encryption, has
// several sites, or is migrating from another CNI plugin. Pods' connections to nodes, egress gateways and reverse path
// checks have further tables.
const (
	// MeshTable has the routes to relay addresses, which reach a node in another site through a hub. During a migration
	// it also has the routes to pod CIDRs, because other CNI plugins replace routes in the main table.
	MeshTable = 7950
	// RemoteSiteTable has the routes to the IPs of nodes in other sites.
	RemoteSiteTable = 7951
	// LocalSiteTable has the routes to the IPs of nodes in this node's site.
	LocalSiteTable = 7952
)

// UnderlayMark is a fwmark that makes a route lookup skip Kith's tables for node IPs, if all of its bits are set. The
// agent uses the mark to look up the route that WireGuard's own packets take. nftables sets the mark on connections
// that arrived outside the tunnel.
const UnderlayMark = 0x4b000000

// TunnelMark is a fwmark that makes an IPv4 route lookup use Kith's tables for node IPs, whatever its protocol.
// nftables sets the mark on packets that arrive from a node IP through the tunnel. Its bits are a subset of those of
// UnderlayMark, which takes precedence.
const TunnelMark = 0x49000000

// rerouteMark is the fwmark that nftables sets on a packet whose route lookup is repeated: UnderlayMark without its
// highest bit. It differs from TunnelMark, because IPVS sends on packets that already have that mark, and the kernel
// repeats a lookup only if the mark changes.
const rerouteMark = 0x0b000000

// The priorities of Kith's routing rules. A rule that exempts traffic from the tunnel jumps to LastRulePriority rather
// than to the main table, so that the rules of other software still apply.
//
// If other software has a rule at or before these priorities, all of them are decreased by a multiple of ruleBlockSize
// until they precede that rule. Moving by whole blocks ensures that Kith's old and new rules never interleave.
const (
	podShortcutPriority = 68 // see podShortcut
	exemptPriority      = 70
	remoteSitePriority  = 71
	siteExemptPriority  = 72
	localSitePriority   = 73
	LastRulePriority    = 74

	ruleBlockSize = LastRulePriority - exemptPriority + 1
	// MinPrecedablePriority is the lowest priority number that another program's rule can have for Kith to still move
	// its own rules ahead of it. The limit keeps some priorities free in front of Kith's rules. Other software needs
	// them to add a rule without an explicit priority, because the kernel gives such a rule the first rule's priority
	// minus one.
	MinPrecedablePriority = 2 * ruleBlockSize
)

// IP protocol numbers.
const (
	protocolICMP   = 1
	protocolTCP    = 6
	protocolUDP    = 17
	protocolICMPv6 = 58
	protocolSCTP   = 132
)

// kubeletPort is the kubelet's TLS port. Within a site, traffic to this port bypasses the tunnel, so that kubectl exec
// still reaches a node whose mesh is broken.
const kubeletPort = 10250

// Routing configures which traffic to node IPs uses the mesh, and which pod traffic bypasses it during a migration.
type Routing struct {
	// EncryptNodes makes this node ask all nodes to send traffic for its node IPs through the mesh (FromAllNodes).
	// Traffic between sites uses the mesh even if EncryptNodes is false.
	EncryptNodes bool
	// EncryptPodsToNodes makes this node ask for the connections of pods only (FromPods).
	EncryptPodsToNodes bool
	// VPNIPs are this node's IPs that are on a WireGuard or Tailscale device. EncryptPodsToNodes leaves their traffic to
	// the VPN, which encrypts it too, and whose firewall rules may drop it on any other device.
	VPNIPs []netip.Addr
	// ExemptPorts are the TCP ports of nodes that are always reached outside the tunnel.
	ExemptPorts []uint16
	GossipPort  uint16
	// NodeCIDRs limit the node IPs that may be routed through the mesh. If it is empty, every IP that is not reserved
	// may be routed.
	NodeCIDRs []netip.Prefix
	// VirtualIPs are local source addresses that no Node lists. Their packets bypass the tunnel, because peers would
	// reject them as not being allowed IPs.
	VirtualIPs []netip.Prefix
	Migration  Migration
	// Egress holds the destinations that marked packets reach through each egress gateway, by node name. They must be
	// disjoint, and contain no pod CIDR, node IP or relay address.
	Egress map[string][]netip.Prefix

	// StrictReversePath lists the IP families in which another firewall has a strict reverse path check.
	StrictReversePath []Family
	// FirstForeignRule maps an IP family to the priority of the first routing rule that other software has between
	// MinPrecedablePriority and LastRulePriority. A family without such a rule has no entry.
	FirstForeignRule map[Family]int
	// TunnelClosed is true while nftables drops all traffic from the tunnel, as it does after a reboot until the
	// policies are loaded. Meanwhile node traffic is not moved into the tunnel, because the agent may depend on that
	// traffic to reach the API server.
	TunnelClosed bool

	Bounds PodCIDRBounds
	// CurrentMesh is the mesh in the kernel. An IP that several nodes list stays with the peer that currently has it.
	CurrentMesh Mesh
}

// Port is an IP protocol number and a port number.
type Port struct {
	Protocol uint8
	Number   uint16
}

// BypassPorts returns the ports whose traffic always bypasses the tunnel, and those whose traffic bypasses it only
// within a site.
func (r Routing) BypassPorts(wireGuardPort uint16) (always, withinSite []Port) {
	ports := func(protocol uint8, numbers ...uint16) (out []Port) {
		for _, number := range slices.Compact(slices.Sorted(slices.Values(numbers))) {
			out = append(out, Port{protocol, number})
		}
		return out
	}
	return slices.Concat(ports(protocolUDP, wireGuardPort, wireGuardPort+1), ports(protocolTCP, r.ExemptPorts...)),
		slices.Concat(ports(protocolUDP, r.GossipPort), ports(protocolTCP, r.GossipPort, kubeletPort))
}

// SourcePorts returns the widest range of unprivileged ports that contains no port that bypasses the tunnel. Source NAT
// must use this range: if it chose a bypassing port, the connection's replies would travel outside the tunnel.
func (r Routing) SourcePorts(wireGuardPort uint16) (first, last uint16) {
	return r.widestFreePortRange(wireGuardPort, 1024, math.MaxUint16-1)
}

// PrivilegedSourcePorts is like SourcePorts, but for the ports from 512 to 1023 that rresvport(3) uses.
func (r Routing) PrivilegedSourcePorts(wireGuardPort uint16) (first, last uint16) {
	return r.widestFreePortRange(wireGuardPort, 512, 1023)
}

func (r Routing) widestFreePortRange(wireGuardPort, from, to uint16) (first, last uint16) {
	ends := []uint16{to + 1}
	always, withinSite := r.BypassPorts(wireGuardPort)
	for _, p := range slices.Concat(always, withinSite) {
		ends = append(ends, min(p.Number, to+1))
	}
	slices.Sort(ends)
	previous := from - 1
	for _, port := range ends {
		if int(port)-int(previous)-2 > int(last)-int(first) {
			first, last = previous+1, port-1
		}
		previous = max(previous, port)
	}
	return first, last
}

// Migration describes the previous CNI plugin while a cluster moves to Kith.
type Migration struct {
	Interfaces []string
	Nodes      []string
}

// Pending reports whether a node still uses the previous CNI plugin: the configuration lists it, and it has no signing
// key annotation. Only an agent or an administrator can change that annotation, so a kubelet cannot make its node
// pending to turn encryption off.
func (m Migration) Pending(n Node) bool {
	return len(m.Interfaces) > 0 && n.SigningKey == "" && slices.Contains(m.Nodes, n.Name)
}

// Rule is a routing rule. Zero selectors match every packet.
type Rule struct {
	Priority int
	Family   Family
	Protocol uint8
	From, To netip.Prefix
	Mark     uint32
	// MarkBits matches a mark that has all of these bits set, regardless of its other bits.
	MarkBits uint32
	// SourcePort matches the source port of locally generated packets only (iif lo). It must not match forwarded
	// packets, because a pod's reply to a connection from the tunnel must return through the tunnel.
	SourcePort      uint16
	DestinationPort uint16
	// Table is the routing table to look up. If it is 0, the rule jumps to the priority returned by Target.
	Table int
}

// Target returns the priority that an exemption rule jumps to, which is the priority of Kith's last rule. That is
// LastRulePriority, unless Kith's rules have been shifted to precede the rules of other software.
func (r Rule) Target() int {
	if r.To.IsValid() {
		return r.Priority + LastRulePriority - podShortcutPriority
	}
	return r.Priority - r.Priority%ruleBlockSize + ruleBlockSize - 1
}

// String formats the rule like `ip rule`.
func (r Rule) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s %d:", r.Family, r.Priority)
	if r.From.IsValid() {
		fmt.Fprintf(&b, " from %s", r.From)
	}
	if r.To.IsValid() {
		fmt.Fprintf(&b, " to %s", r.To)
	}
	for _, selector := range []struct {
		format string
		value  uint32
	}{
		{" fwmark %#x", r.Mark}, {" fwmark %#x/%#[1]x", r.MarkBits}, {" ipproto %d", uint32(r.Protocol)},
		{" iif lo sport %d", uint32(r.SourcePort)}, {" dport %d", uint32(r.DestinationPort)},
	} {
		if selector.value != 0 {
			fmt.Fprintf(&b, selector.format, selector.value)
		}
	}
	if r.Table == 0 {
		return fmt.Sprintf("%s goto %d", &b, r.Target())
	}
	return fmt.Sprintf("%s lookup %d", &b, r.Table)
}

// Fallback is a lower-priority unreachable route that backs up a Route. The kernel deletes a device's routes along with
// the device, and the packets must then be dropped instead of following the main table unencrypted.
type Fallback struct {
	CIDR  netip.Prefix
	Table int
}

// isPodRoute reports whether the route leads to a pod CIDR.
func (r Route) isPodRoute() bool {
	return r.Table == 0 || r.Table == MeshTable && !IsRelayAddress(r.CIDR.Addr())
}

// PodRoutes returns the routes to other nodes' pod CIDRs.
func (m Mesh) PodRoutes() []Route {
	return slices.DeleteFunc(slices.Clone(m.Routes), func(r Route) bool { return !r.isPodRoute() })
}

// PodCIDRs returns each peer's pod CIDRs by node name: its allowed IPs without node IPs, relay addresses and egress
// destinations. m must come from Compute.
func (m Mesh) PodCIDRs() map[string][]netip.Prefix {
	other := m.egressCIDRs()
	for _, addr := range m.NodeAddresses {
		other[hostPrefix(addr)] = true
	}
	out := make(map[string][]netip.Prefix, len(m.Lanes[0].Peers))
	for _, p := range m.Lanes[0].Peers {
		out[p.Name] = slices.DeleteFunc(slices.Clone(p.AllowedIPs), func(cidr netip.Prefix) bool { return other[cidr] || IsRelayAddress(cidr.Addr()) })
	}
	return out
}

// OwnAddresses returns this node's mesh IPs, without its relay addresses.
func (m Mesh) OwnAddresses() []netip.Addr {
	return slices.DeleteFunc(slices.Clone(m.Lanes[0].Addresses), IsRelayAddress)
}

func hostPrefix(addr netip.Addr) netip.Prefix { return netip.PrefixFrom(addr, addr.BitLen()) }

// addRules adds the routing rules for the tables that have routes, in the order in which they can safely be installed.
func (b *meshBuilder) addRules() {
	for _, family := range []Family{IPv4, IPv6} {
		uses := func(table int) bool {
			return slices.ContainsFunc(b.mesh.Routes, func(r Route) bool { return r.Table == table && FamilyOf(r.CIDR.Addr()) == family })
		}
		var rules []Rule
		nodes, shift := uses(RemoteSiteTable) || uses(LocalSiteTable), 0
		if nodes || uses(MeshTable) {
			rules = []Rule{{Priority: LastRulePriority, Table: MeshTable}}
		}
		if nodes {
			rules, shift = slices.Concat(rules, b.exemptionRules(family), nodeLookupRules(family)), b.routing.rulePriorityShift(family)
		}
		for _, r := range markRules() {
			if uses(r.Table) {
				rules, shift = append(rules, r), b.routing.rulePriorityShift(family)
			}
		}
		if lanes := b.addLaneTables(family); len(lanes) > 0 {
			rules, shift = append(rules, lanes...), b.routing.rulePriorityShift(family)
		} else if nodes {
			rules = append(rules, b.podShortcut(family)...)
		}
		for _, r := range rules {
			r.Family, r.Priority = family, r.Priority-shift
			b.mesh.Rules = append(b.mesh.Rules, r)
		}
	}
}

// markRules returns the rules that select a table by a mark alone. At the last priority, they also apply to packets for
// which an exemption rule has jumped there.
func markRules() []Rule {
	return []Rule{
		{Priority: LastRulePriority, MarkBits: EgressMark, Table: EgressTable},
		{Priority: LastRulePriority, MarkBits: PodsToNodesMark, Table: PodsToNodesTable},
		{Priority: LastRulePriority, MarkBits: LocalRepliesMark, Table: LocalRepliesTable},
	}
}

// podShortcut returns a rule that lets lookups between pods skip the rules for node IPs. The kernel would otherwise
// compare about 30 rules in each of a packet's four lookups. The shortcut would also skip the rules of the lanes'
// tables, so it cannot be used with them.
//
// The rule has its own priority, because rules of equal priority apply in the order in which they were added. The rule
// outlives the agent, and the next one derives the jump's target from the priority, so the value must not change.
func (b *meshBuilder) podShortcut(family Family) []Rule {
	like := netip.IPv4Unspecified()
	if family == IPv6 {
		like = netip.IPv6Unspecified()
	}
	cidrs := slices.Clone(b.mesh.LocalPodCIDRs)
	for _, r := range b.mesh.PodRoutes() {
		cidrs = append(cidrs, r.CIDR)
	}
	pods := supernet.Of(cidrs, like)
	if !pods.IsValid() || slices.ContainsFunc(b.mesh.Routes, func(r Route) bool {
		return (r.Table == RemoteSiteTable || r.Table == LocalSiteTable) && pods.Overlaps(r.CIDR)
	}) {
		return nil
	}
	return []Rule{{Priority: podShortcutPriority, From: pods, To: pods}}
}

// rulePriorityShift returns how much Kith's rule priorities must decrease so that all of Kith's rules precede the first
// rule of other software.
func (r Routing) rulePriorityShift(family Family) int {
	first := r.FirstForeignRule[family]
	if first < MinPrecedablePriority || first > LastRulePriority {
		return 0
	}
	return ((LastRulePriority-first)/ruleBlockSize + 1) * ruleBlockSize
}

func (b *meshBuilder) exemptionRules(family Family) []Rule {
	rules := []Rule{{Priority: exemptPriority, MarkBits: UnderlayMark}}
	exempt := func(priority int, ports []Port) {
		for _, p := range ports {
			rules = append(rules, Rule{Priority: priority, Protocol: p.Protocol, DestinationPort: p.Number}, Rule{Priority: priority, Protocol: p.Protocol, SourcePort: p.Number})
		}
	}
	always, withinSite := b.routing.BypassPorts(b.local.ListenPort)
	exempt(exemptPriority, always)
	for _, from := range b.routing.ExemptSources(b.localTunnelIPs) {
		if FamilyOf(from.Addr()) == family {
			rules = append(rules, Rule{Priority: exemptPriority, From: from})
		}
	}
	exempt(siteExemptPriority, withinSite)
	return rules
}

// nodeLookupRules returns the rules that look up the tables for node IPs, one per protocol. With a single rule for all
// protocols, strict reverse path filtering would drop ARP requests from other nodes, because the route back to them
// would lead into the tunnel.
//
// A firewall's IPv4 reverse path lookup has no protocol either (net/ipv4/netfilter/ipt_rpfilter.c, and nft_fib_ipv4.c
// in older kernels), so it reaches the tables through TunnelMark. Before Linux 5.13 (commit
// 812fa71f0d96), the repeated lookup for a local packet has no protocol, so it reaches the tables through rerouteMark.
func nodeLookupRules(family Family) []Rule {
	icmp := uint8(protocolICMP)
	if family == IPv6 {
		icmp = protocolICMPv6
	}
	var rules []Rule
	for _, protocol := range []uint8{protocolTCP, protocolUDP, protocolSCTP, icmp} {
		rules = append(rules, Rule{Priority: remoteSitePriority, Protocol: protocol, Table: RemoteSiteTable},
			Rule{Priority: localSitePriority, Protocol: protocol, Table: LocalSiteTable})
	}
	marks := []uint32{rerouteMark}
	if family == IPv4 {
		marks = append(marks, TunnelMark)
	}
	for _, mark := range marks {
		rules = append(rules, Rule{Priority: remoteSitePriority, MarkBits: mark, Table: RemoteSiteTable},
			Rule{Priority: localSitePriority, MarkBits: mark, Table: LocalSiteTable})
	}
	return rules
}
