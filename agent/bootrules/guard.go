package bootrules

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/cni/bootload"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

const (
	// guardTable is the table of the boot guard, which drops unencrypted traffic to peers and pods until the agent's own
	// table does. boot.nft creates the table even without either, because the table shows that the file was loaded.
	guardTable = bootload.GuardTable
	// guardLifetime is the time after which the peers and pod CIDRs in guardTable expire. Without it, a node that needs
	// an API proxy, a DNS server or an NFS server at a guarded address would be locked out for good.
	guardLifetime = 10 * time.Minute
)

// TunnelTraffic describes the traffic that must not leave a rebooted node unencrypted.
type TunnelTraffic struct {
	Nodes compile.TunneledNodeTraffic
	Pods  PodTraffic
	// LacksPodRange is true until the agent has read the pod range. Such a guard replaces no earlier one.
	LacksPodRange bool
}

// peerChains is the format string for the guard of node IPs. Its arguments are the lifetime in seconds and the rules
// for exempt sources. The output chain runs after DNAT. ICMPv6 types 133 to 137 are neighbor discovery. Replies to an
// unencrypted request are accepted only for TCP, because a forged UDP request could make the node's own datagrams look
// like replies. An exempt source port is not enough, because the kernel may give it to any client until the agent
// reserves it. The packet must be TCP that opens no connection, or start with one of WireGuard's message types.
const peerChains = `	set peers4 { type ipv4_addr; flags timeout; timeout %.0[1]fs; }
	set peers6 { type ipv6_addr; flags timeout; timeout %.0[1]fs; }
	set same_site4 { type ipv4_addr; }
	set same_site6 { type ipv6_addr; }
	set exempt { type inet_proto . inet_service; }
	set site_exempt { type inet_proto . inet_service; }
	chain from_exempt_port {
		tcp flags & (syn | ack) != syn accept
		meta l4proto 17 @th,64,8 1-4 @th,72,24 0 accept
	}
	chain to_same_site {
		meta l4proto . th dport @site_exempt accept
		meta l4proto . th sport @site_exempt jump from_exempt_port
	}
	chain to_peer {
		oifname "lo" accept
		oifname "kith*" accept
		icmpv6 type 133-137 accept
		meta l4proto 6 ct direction reply accept
		meta l4proto . th dport @exempt accept
		meta l4proto . th sport @exempt jump from_exempt_port
		ip daddr @same_site4 jump to_same_site
		ip6 daddr @same_site6 jump to_same_site
%[2]s		meta l4proto { 1, 6, 17, 58, 132 } counter drop
	}
	chain output {
		type filter hook output priority 130; policy accept;
		ip daddr @peers4 goto to_peer
		ip6 daddr @peers6 goto to_peer
	}
	chain forward {
		type filter hook forward priority 130; policy accept;
		ct status dnat ip daddr @peers4 goto to_peer
		ct status dnat ip6 daddr @peers6 goto to_peer
	}
`

// guardScript returns input for nft -f that creates guardTable.
func guardScript(g TunnelTraffic, lifetime time.Duration) string {
	withoutNft := g.Pods.withoutNft(lifetime)
	withoutNft.HasPeers = len(g.Nodes.Addresses) > 0
	script := withoutNft.Comment() + fmt.Sprintf("add table inet %[1]s\ndelete table inet %[1]s\ntable inet %[1]s {\n", guardTable)
	if len(g.Nodes.Addresses) == 0 && len(g.Pods.cidrs) == 0 {
		return script + "}\n"
	}
	var exemptSources strings.Builder
	for _, cidr := range g.Nodes.ExemptSources {
		header := "ip6"
		if cidr.Addr().Is4() {
			header = "ip"
		}
		fmt.Fprintf(&exemptSources, "\t\t%s saddr %s accept\n", header, cidr.Masked())
	}
	// An agent takes a guard without peers for an expired one, so there is always a placeholder.
	peers := append(slices.Clone(g.Nodes.Addresses), netip.IPv4Unspecified())
	return script + fmt.Sprintf(peerChains, lifetime.Seconds(), &exemptSources) + g.Pods.chains(lifetime) + "}\n" +
		addAddresses("peers", peers) + addAddresses("same_site", g.Nodes.SameSite) +
		addPorts("exempt", g.Nodes.ExemptPorts) + addPorts("site_exempt", g.Nodes.SiteExemptPorts) + g.Pods.elements()
}

func addAddresses(setPrefix string, all []netip.Addr) string {
	var v4, v6 []string
	for _, addr := range all {
		if addr.Is4() {
			v4 = append(v4, addr.String())
		} else {
			v6 = append(v6, addr.WithZone("").StringExpanded())
		}
	}
	return addElements(setPrefix+"4", v4) + addElements(setPrefix+"6", v6)
}

func addPorts(set string, all []compile.ProtocolPort) string {
	var elements []string
	for _, p := range all {
		elements = append(elements, fmt.Sprintf("%d . %d", p.Protocol, p.Port))
	}
	return addElements(set, elements)
}

func addElements(set string, elements []string) string {
	if len(elements) == 0 {
		return ""
	}
	slices.Sort(elements)
	return fmt.Sprintf("add element inet %s %s { %s }\n", guardTable, set, strings.Join(slices.Compact(elements), ", "))
}

func (r *Reconciler) guardOptions() []nft.Option {
	return append(slices.Clone(r.nftOptions), nft.WithTableName(guardTable))
}

// inspectGuard derives the boot's coverage from guardTable. A missing table means that the boot is not covered, and a
// table with chains but no peers means that the guard has expired.
func (r *Reconciler) inspectGuard() (coverage agentapi.BootCoverage, err error) {
	reader, err := nft.OpenReader(r.guardOptions()...)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, reader.Close()) }()
	if exists, err := reader.Exists(); !exists {
		return agentapi.BootNotCovered, err
	}
	if peers, err := nft.ReadSetIPs([]string{"peers4", "peers6"}, r.guardOptions()...); len(peers) > 0 || err != nil {
		return agentapi.BootCovered, err
	}
	err = reader.WithView(func(v *nft.View) error {
		if coverage = agentapi.BootCovered; len(v.BaseChains()) > 0 {
			coverage = agentapi.BootGuardExpired
		}
		return nil
	})
	return coverage, err
}

// agentTableGuards reports whether the agent's own table in the kernel guards all the peers.
func (r *Reconciler) agentTableGuards(peers []netip.Addr) (bool, error) {
	guarded, err := nft.ReadSetIPs([]string{ruleset.SetTunneled4, ruleset.SetTunneled6}, r.nftOptions...)
	return err == nil && !slices.ContainsFunc(peers, func(addr netip.Addr) bool {
		_, found := guarded[addr]
		return !found
	}), err
}

func (r *Reconciler) deleteGuard(ctx context.Context) error {
	table, err := nft.Open(r.guardOptions()...)
	if err != nil {
		return err
	}
	if _, err = table.Read(ctx); err == nil {
		err = table.Remove()
	}
	return errors.Join(err, table.Close())
}
