package wireguard

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// selector holds the properties of a packet, besides its addresses, by which a routing rule can select it. The zero
// value describes an unmarked packet without ports that the node itself sends.
type selector struct {
	mark                        uint32
	inInterface                 string
	sourcePort, destinationPort uint16
}

// selectorOf returns the properties of a packet that r selects.
func selectorOf(r netlink.Rule) selector {
	s := selector{mark: r.Mark}
	if r.IifName != "lo" {
		s.inInterface = r.IifName
	}
	if r.Sport != nil {
		s.sourcePort = r.Sport.Start
	}
	if r.Dport != nil {
		s.destinationPort = r.Dport.Start
	}
	return s
}

func (s selector) matches(r netlink.Rule) bool {
	inRange := func(ports *netlink.RulePortRange, port uint16) bool {
		return ports == nil || ports.Start <= port && port <= ports.End
	}
	return hasMark(r, s.mark) && inRange(r.Sport, s.sourcePort) && inRange(r.Dport, s.destinationPort) &&
		(r.IifName == "" || r.IifName == cmp.Or(s.inInterface, "lo"))
}

func hasMark(r netlink.Rule, mark uint32) bool {
	if r.Mask == nil {
		return r.Mark == 0 || r.Mark == mark
	}
	return (r.Mark^mark)&*r.Mask == 0
}

// String formats the properties like `ip rule`. It is empty for the zero value.
func (s selector) String() string {
	parts := []string{fmt.Sprintf("fwmark %#x", s.mark), "iif " + s.inInterface, fmt.Sprint("sport ", s.sourcePort), fmt.Sprint("dport ", s.destinationPort)}
	unset := []string{"fwmark 0x0", "iif ", "sport 0", "dport 0"}
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return slices.Contains(unset, part) }), " ")
}

// withRuleSelectors returns a copy of f for each mark, input interface and port that a rule of other software selects.
// The copies are for findDiversion, and omit the routes that it does not need, of which there is one per node.
func (f fib) withRuleSelectors() (selected []fib) {
	f.routes = slices.DeleteFunc(slices.Clone(f.routes), func(r netlink.Route) bool { return r.Table == unix.RT_TABLE_MAIN || r.Protocol == routeProtocol })
	for _, r := range f.rules {
		f.selected = selectorOf(r)
		isNew := !slices.ContainsFunc(selected, func(other fib) bool { return other.selected == f.selected })
		if f.selected != (selector{}) && !r.Invert && r.Protocol != uint8(routeProtocol) && isNew && len(selected) < maxConflicts {
			selected = append(selected, f)
		}
	}
	return selected
}

// findDiversion returns the route that forwards a packet for dst before any rule looks up the main table. It evaluates
// the snapshot, because the netlink package cannot put ports in a lookup, and the kernel refuses a lookup whose source
// does not belong to its input interface.
func findDiversion(f fib, dst netip.Addr) (routeMatch, bool, error) {
	for _, rule := range f.rulesFor(dst) {
		if rule.Table == unix.RT_TABLE_MAIN {
			break
		}
		if route, bits := f.longestMatch(rule.Table, dst); bits > rule.SuppressPrefixlen && route.Type != unix.RTN_THROW {
			return routeMatch{rule.Priority, route}, route.Type == unix.RTN_UNICAST, nil
		}
	}
	return routeMatch{}, false, nil
}
