package veth

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/nldump"
)

const (
	// replyTable is the routing table, inside a pod, to which reply rules lead. It has only routes via the gateway.
	replyTable = 75
	// replyRuleProtocol is the rtnetlink protocol number that tells reply rules from the pod's own rules.
	replyRuleProtocol = 75
	// replyRulePriority directly precedes the main table's rule, so that the pod's own rules come first.
	replyRulePriority = 32765
	// maxReplyRules limits the work that a pod with NET_ADMIN can cause by adding addresses.
	maxReplyRules = 64
)

// replyRule is a routing rule inside a pod that has a secondary interface, such as one from Multus. It keeps packets
// from the pod's IP to that interface's subnet on the veth.
//
// The subnet often contains the node, and clients of hostPorts and NodePorts. Without the rule, the pod would reply to
// them through the secondary interface, where the node can neither accept the pod's IP nor reverse its NAT. Connections
// that the pod opens to the subnet do not match, because the kernel gives them the secondary interface's IP.
type replyRule struct {
	podIP  netip.Addr
	subnet netip.Prefix
}

func (r replyRule) netlinkRule() *netlink.Rule {
	rule := netlink.NewRule()
	rule.Family, rule.Protocol = familyOf(r.podIP), replyRuleProtocol
	rule.Priority, rule.Table = replyRulePriority, replyTable
	rule.Src, rule.Dst = netipx.PrefixIPNet(cni.SingleIPPrefix(r.podIP)), netipx.PrefixIPNet(r.subnet)
	return rule
}

// isSecondaryInterface reports whether link attaches the pod to a network outside of it. Tunnels and bridges that the
// pod creates for itself do not count, because their subnets cannot be reached through the veth.
func isSecondaryInterface(link, veth netlink.Link) bool {
	switch link.Type() {
	case "device", "ipoib", "bond", "vlan", "macvlan", "ipvlan":
		return link.Attrs().Flags&net.FlagLoopback == 0
	case "veth":
		return link.Attrs().Index != veth.Attrs().Index && link.Attrs().NetNsID == veth.Attrs().NetNsID // the peer is on the node
	}
	return false
}

// desiredReplyRules returns one rule for each subnet of a secondary interface in the current network namespace.
func desiredReplyRules(veth netlink.Link, podIPs []netip.Addr) (rules []replyRule, err error) {
	links, errLinks := nldump.Links()
	addresses, errAddresses := nldump.Addresses(nil, netlink.FAMILY_ALL)
	if err := errors.Join(errLinks, errAddresses); err != nil {
		return nil, fmt.Errorf("list interfaces and addresses: %w", err)
	}
	secondary := map[int]bool{}
	for _, link := range links {
		secondary[link.Attrs().Index] = isSecondaryInterface(link, veth)
	}
	for _, a := range addresses {
		subnet := prefixOf(a.IPNet)
		if !secondary[a.LinkIndex] || !subnet.Addr().IsGlobalUnicast() || subnet.IsSingleIP() || subnet.Bits() == 0 {
			continue
		}
		for _, ip := range podIPs {
			rule := replyRule{ip, subnet.Masked()}
			if ip.Is4() == subnet.Addr().Is4() && len(rules) < maxReplyRules && !slices.Contains(rules, rule) {
				rules = append(rules, rule)
			}
		}
	}
	return rules, nil
}

// diffReplyRules compares the reply rules of podIPs in the current network namespace with the desired ones.
func diffReplyRules(desired []replyRule, podIPs []netip.Addr) (missing, stale []replyRule, err error) {
	installed, err := nldump.Rules(netlink.FAMILY_ALL)
	if err != nil && !errors.Is(err, unix.EOPNOTSUPP) { // a kernel without policy routing has no rules
		return nil, nil, fmt.Errorf("list routing rules: %w", err)
	}
	missing = slices.Clone(desired)
	for _, r := range installed {
		rule := replyRule{prefixOf(r.Src).Addr(), prefixOf(r.Dst)}
		if r.Protocol != replyRuleProtocol || r.Table != replyTable || !slices.Contains(podIPs, rule.podIP) || !rule.subnet.IsValid() {
			continue
		}
		if i := slices.Index(missing, rule); i >= 0 {
			missing = slices.Delete(missing, i, i+1)
		} else if len(stale) < maxReplyRules {
			stale = append(stale, rule)
		}
	}
	return missing, stale, nil
}

// replyRulesOutdated reports whether syncReplyRules would add or delete a rule.
func replyRulesOutdated(veth netlink.Link, podIPs []netip.Addr) (bool, error) {
	desired, err := desiredReplyRules(veth, podIPs)
	if err != nil {
		return false, err
	}
	missing, stale, err := diffReplyRules(desired, podIPs)
	return len(missing)+len(stale) > 0, err
}

// syncReplyRules makes the reply rules in the current network namespace match its secondary interfaces. It also adds
// the routes of replyTable, which the kernel deletes when the veth goes down.
func syncReplyRules(veth netlink.Link, podIPs []netip.Addr) error {
	desired, err := desiredReplyRules(veth, podIPs)
	if err != nil {
		return err
	}
	missing, stale, err := diffReplyRules(desired, podIPs)
	if err != nil {
		return err
	}
	for _, r := range desired {
		for _, route := range podRoutes(veth, r.podIP) {
			route.Table = replyTable
			if err := netlink.RouteAdd(route); err != nil && !errors.Is(err, unix.EEXIST) {
				return fmt.Errorf("add route to %s in table %d: %w", route.Dst, replyTable, err)
			}
		}
	}
	for _, r := range missing {
		err := netlink.RuleAdd(r.netlinkRule())
		if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EAFNOSUPPORT) {
			err = errors.New("a secondary interface needs a kernel with CONFIG_IP_MULTIPLE_TABLES and CONFIG_IPV6_MULTIPLE_TABLES")
		}
		if err != nil {
			return fmt.Errorf("add the routing rule for replies to %s: %w", r.subnet, err)
		}
	}
	for _, r := range stale {
		if err := netlink.RuleDel(r.netlinkRule()); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("delete the routing rule for replies to %s: %w", r.subnet, err)
		}
	}
	return nil
}

// prefixOf converts n, and keeps its host bits. It returns the zero Prefix if n is nil.
func prefixOf(n *net.IPNet) netip.Prefix {
	p, _ := netip.ParsePrefix(n.String())
	return p
}
