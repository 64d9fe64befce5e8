package wireguard

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/overlay"
)

// fallbackMetric is the metric of the unreachable routes that back up the tunnel routes. It is higher than the default
// metric of both IP families.
const fallbackMetric = 4096

var errNoPolicyRouting = errors.New("the kernel has no policy routing (CONFIG_IP_MULTIPLE_TABLES, CONFIG_IPV6_MULTIPLE_TABLES), " +
	"which encryptPodsToNodes, encryptNodes, sites, egress gateways and migration need")

func fallbackRoute(f overlay.Fallback) *netlink.Route {
	route := unreachableRoute(f.CIDR)
	route.Table, route.Priority = f.Table, fallbackMetric
	return route
}

func netlinkFamily(f overlay.Family) int {
	if f == overlay.IPv6 {
		return netlink.FAMILY_V6
	}
	return netlink.FAMILY_V4
}

func toNetlinkRule(r overlay.Rule) *netlink.Rule {
	rule := netlink.NewRule()
	rule.Family = netlinkFamily(r.Family)
	rule.Priority = r.Priority
	rule.Protocol = uint8(routeProtocol)
	rule.IPProto, rule.Table = int(r.Protocol), r.Table
	if r.Table == 0 {
		rule.Goto = r.Target()
	}
	if r.From.IsValid() {
		rule.Src = netipx.PrefixIPNet(r.From)
	}
	if r.To.IsValid() {
		rule.Dst = netipx.PrefixIPNet(r.To)
	}
	if r.Mark != 0 {
		rule.Mark, rule.Mask = r.Mark, new(uint32(math.MaxUint32))
	}
	if r.MarkBits != 0 {
		rule.Mark, rule.Mask = r.MarkBits, &r.MarkBits
	}
	if r.SourcePort != 0 {
		rule.IifName, rule.Sport = "lo", netlink.NewRulePortRange(r.SourcePort, r.SourcePort)
	}
	if r.DestinationPort != 0 {
		rule.Dport = netlink.NewRulePortRange(r.DestinationPort, r.DestinationPort)
	}
	return rule
}

func (s *sharedState) addRule(r overlay.Rule) error {
	err := s.rtnetlink.RuleAdd(toNetlinkRule(r))
	if lacksPolicyRouting(err) {
		return errNoPolicyRouting
	}
	return err
}

func lacksPolicyRouting(err error) bool {
	return errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EAFNOSUPPORT)
}

// CheckPolicyRouting returns an error if the kernel reports that it has no routing rules for an IP family.
func (d *Device) CheckPolicyRouting(family overlay.Family) error {
	if _, err := nldump.Rules(netlinkFamily(family)); lacksPolicyRouting(err) {
		return errNoPolicyRouting
	}
	return nil
}

// readRules lists the routing rules that have Kith's protocol number.
func (s *sharedState) readRules() ([]overlay.Rule, error) {
	var out []overlay.Rule
	for _, family := range []overlay.Family{overlay.IPv4, overlay.IPv6} {
		rules, err := s.listRules(family)
		if err != nil {
			return nil, err
		}
		for _, r := range rules {
			if r.Protocol == uint8(routeProtocol) {
				out = append(out, fromNetlinkRule(family, r))
			}
		}
	}
	return out, nil
}

// listRules lists all routing rules of a family by priority. A kernel without policy routing has none.
func (s *sharedState) listRules(family overlay.Family) ([]netlink.Rule, error) {
	rules, err := nldump.Retry(func() ([]netlink.Rule, error) { return s.rtnetlink.RuleList(netlinkFamily(family)) })
	if err != nil && !lacksPolicyRouting(err) {
		return nil, fmt.Errorf("list routing rules: %w", err)
	}
	return rules, nil
}

// FirstForeignRules returns, for each IP family, the priority of the first routing rule of other software that Kith's
// rules must move ahead of (see [overlay.Routing.FirstForeignRule]). Changed fires when the result may have changed.
func (d *Device) FirstForeignRules() (map[overlay.Family]int, error) {
	first := map[overlay.Family]int{}
	for _, family := range []overlay.Family{overlay.IPv4, overlay.IPv6} {
		rules, err := d.listRules(family)
		if err != nil {
			return nil, err
		}
		if i := slices.IndexFunc(rules, func(r netlink.Rule) bool {
			return r.Protocol != uint8(routeProtocol) && mustPrecedeRuleAt(r.Priority)
		}); i >= 0 {
			first[family] = rules[i].Priority
		}
	}
	return first, nil
}

// mustPrecedeRuleAt reports whether Kith's rules must move ahead of another program's rule with this priority.
func mustPrecedeRuleAt(priority int) bool {
	return overlay.MinPrecedablePriority <= priority && priority <= overlay.LastRulePriority
}

func fromNetlinkRule(family overlay.Family, r netlink.Rule) overlay.Rule {
	rule := overlay.Rule{Family: family, Priority: r.Priority, Protocol: uint8(r.IPProto), Mark: r.Mark, Table: r.Table}
	if r.Mask != nil && *r.Mask == r.Mark {
		rule.Mark, rule.MarkBits = 0, r.Mark
	}
	if r.Src != nil {
		rule.From = toPrefix(*r.Src)
	}
	if r.Dst != nil {
		rule.To = toPrefix(*r.Dst)
	}
	if r.Sport != nil {
		rule.SourcePort = r.Sport.Start
	}
	if r.Dport != nil {
		rule.DestinationPort = r.Dport.Start
	}
	return rule
}
