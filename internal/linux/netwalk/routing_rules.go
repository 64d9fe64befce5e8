package netwalk

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	rawnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"go4.org/netipx"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/internal/linux/nldump"
)

// Selector holds the properties of a packet, besides its IPs and protocol, by which a routing rule can select it. The
// zero value describes an unmarked packet without ports that the node itself sends.
type Selector struct {
	Mark                        uint32
	In                          string
	SourcePort, DestinationPort uint16
}

// RoutedPacket is the input of a route lookup, without its destination.
type RoutedPacket struct {
	Source   netip.Addr
	Protocol uint8
	Selector
}

// RoutingRule is a policy routing rule. A condition with its zero value matches every packet.
type RoutingRule struct {
	Priority, Table int
	Owner           netlink.RouteProtocol
	From, To        netip.Prefix
	Protocol        uint8
	Selector        // with the first port of each range

	markMask                            uint32
	lastSourcePort, lastDestinationPort uint16
	// neverMatches is set for a condition that no RoutedPacket meets, such as a TOS or a user other than root.
	neverMatches, inverted   bool
	unresolved               bool  // no rule has the priority that this one jumps to
	action                   uint8 // FR_ACT_*
	gotoPriority, suppressed int   // suppressed is the longest prefix length that the rule ignores, or -1
}

// ReadRoutingRules lists the rules of one IP family in order. It decodes them itself, because vishvananda/netlink omits
// their actions. conn must be a NETLINK_ROUTE socket.
func ReadRoutingRules(conn *rawnetlink.Conn, family uint8) (rules []RoutingRule, err error) {
	dump := rawnetlink.Header{Type: unix.RTM_GETRULE, Flags: rawnetlink.Dump}
	messages, err := nfnetlink.Request(conn, dump, zeroPadded([]byte{family}, unix.SizeofRtMsg), func(*rawnetlink.AttributeEncoder) {})
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EAFNOSUPPORT) { // the kernel has no policy routing
		return []RoutingRule{{Table: unix.RT_TABLE_MAIN, action: unix.FR_ACT_TO_TBL, suppressed: -1}}, nil
	} else if err != nil {
		return nil, fmt.Errorf("list routing rules: %w", err)
	}
	for _, m := range messages {
		rules = append(rules, parseRoutingRule(m))
	}
	return rules, nil
}

func parseRoutingRule(m nfnetlink.Message) RoutingRule {
	const destinationBits, sourceBits, tos, action, flags = 1, 2, 3, 7, 8 // field offsets in struct fib_rule_hdr
	const attrDSCP = 25                                                   // FRA_DSCP, since Linux 6.12
	header := cStruct(m.Header)
	value := func(attribute uint16) cStruct { return m.Bytes(attribute) }
	from, _ := netip.AddrFromSlice(value(unix.FRA_SRC))
	to, _ := netip.AddrFromSlice(value(unix.FRA_DST))
	sourcePorts, destinationPorts := value(unix.FRA_SPORT_RANGE), value(unix.FRA_DPORT_RANGE)
	return RoutingRule{
		Priority: int(value(unix.FRA_PRIORITY).u32(0)), Table: int(value(unix.FRA_TABLE).u32(0)),
		Owner: netlink.RouteProtocol(value(unix.FRA_PROTOCOL).u8(0)), Protocol: value(unix.FRA_IP_PROTO).u8(0),
		From:     netip.PrefixFrom(from, int(header.u8(sourceBits))).Masked(),
		To:       netip.PrefixFrom(to, int(header.u8(destinationBits))).Masked(),
		Selector: Selector{value(unix.FRA_FWMARK).u32(0), m.Text(unix.FRA_IIFNAME), sourcePorts.u16(0), destinationPorts.u16(0)},
		markMask: value(unix.FRA_FWMASK).u32(0), lastSourcePort: sourcePorts.u16(2), lastDestinationPort: destinationPorts.u16(2),
		neverMatches: header.u8(tos) != 0 || value(attrDSCP).u8(0) != 0 || value(unix.FRA_UID_RANGE).u32(0) != 0 ||
			m.Has(unix.FRA_OIFNAME) || m.Has(unix.FRA_L3MDEV) || m.Has(unix.FRA_TUN_ID),
		inverted: header.u32(flags)&unix.FIB_RULE_INVERT != 0, action: header.u8(action),
		unresolved:   header.u32(flags)&unix.FIB_RULE_UNRESOLVED != 0,
		gotoPriority: int(value(unix.FRA_GOTO).u32(0)), suppressed: int(int32(value(unix.FRA_SUPPRESS_PREFIXLEN).u32(0))),
	}
}

func (r *RoutingRule) matches(p RoutedPacket, to netip.Addr) bool {
	contains := func(prefix netip.Prefix, a netip.Addr) bool { return !prefix.IsValid() || prefix.Contains(a) }
	switch {
	case r.neverMatches, !contains(r.From, p.Source), !contains(r.To, to), (r.Mark^p.Mark)&r.markMask != 0,
		r.Protocol != 0 && r.Protocol != p.Protocol,
		r.In != "" && r.In != cmp.Or(p.In, "lo"),
		p.SourcePort < r.SourcePort, r.lastSourcePort != 0 && p.SourcePort > r.lastSourcePort,
		p.DestinationPort < r.DestinationPort, r.lastDestinationPort != 0 && p.DestinationPort > r.lastDestinationPort:
		return r.inverted
	}
	return !r.inverted
}

// RouteKey identifies the routes to one prefix in one table.
type RouteKey struct {
	Table int
	To    netip.Prefix
}

// FIB (forwarding information base) is a snapshot of one IP family's routing rules and routes. Unlike a lookup in the
// kernel, it tells which rule or route rejects a packet, and accepts any source and input interface.
type FIB struct {
	Rules []RoutingRule
	// Routes has the route with the lowest metric for each key.
	Routes        map[RouteKey]netlink.Route
	prefixLengths map[int][]int // by table, in ascending order
}

// ReadFIB returns a FIB with the given rules, and the wanted routes. A BGP router has too many to keep them all.
func ReadFIB(h *netlink.Handle, family int, rules []RoutingRule, wanted func(netip.Prefix, netlink.Route) bool) (FIB, error) {
	return nldump.Retry(func() (FIB, error) {
		f := FIB{Rules: rules, Routes: map[RouteKey]netlink.Route{}, prefixLengths: map[int][]int{}}
		return f, h.RouteListFilteredIter(family, &netlink.Route{}, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
			if r.Dst == nil || r.Tos != 0 || r.Flags&unix.RTNH_F_DEAD != 0 {
				return true
			}
			if to, _ := netipx.FromStdIPNet(r.Dst); to.IsValid() && wanted(to, r) {
				f.add(RouteKey{r.Table, to}, r)
			}
			return true
		})
	})
}

func (f FIB) add(key RouteKey, r netlink.Route) {
	if other, exists := f.Routes[key]; !exists || r.Priority < other.Priority {
		f.Routes[key] = r
	}
	if at, exists := slices.BinarySearch(f.prefixLengths[key.Table], key.To.Bits()); !exists {
		f.prefixLengths[key.Table] = slices.Insert(f.prefixLengths[key.Table], at, key.To.Bits())
	}
}

// Lookup returns the rule that decides a packet's route, or nil, like fib_rules_lookup in net/core/fib_rules.c. The
// route is zero if the rule itself rejects the packet.
func (f FIB) Lookup(p RoutedPacket, to netip.Addr) (*RoutingRule, netlink.Route) {
	resumeAt := 0
	for i := range f.Rules {
		switch rule := &f.Rules[i]; {
		case rule.Priority < resumeAt, rule.action == unix.FR_ACT_NOP, rule.unresolved, !rule.matches(p, to):
		case rule.action == unix.FR_ACT_GOTO:
			resumeAt = rule.gotoPriority
		case rule.action != unix.FR_ACT_TO_TBL:
			return rule, netlink.Route{}
		default:
			if route, found := f.lookupInTable(rule, to); found {
				return rule, route
			}
		}
	}
	return nil, netlink.Route{}
}

func (f FIB) lookupInTable(rule *RoutingRule, to netip.Addr) (netlink.Route, bool) {
	for _, bits := range slices.Backward(f.prefixLengths[rule.Table]) {
		if route, found := f.Routes[RouteKey{rule.Table, netip.PrefixFrom(to, bits).Masked()}]; found {
			suppressed := route.Type == unix.RTN_UNICAST && bits <= rule.suppressed
			return route, !suppressed && route.Type != unix.RTN_THROW
		}
	}
	return netlink.Route{}, false
}
