package netwalk

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/nfnetlink"
)

// link is a network interface. The zero value means no interface.
type link struct {
	index        uint32
	name         string
	hardwareType uint16 // link-layer type (ARPHRD_*)
	up           bool   // administratively up, with a carrier
}

// routeQuery holds the packet fields that routing rules can match.
type routeQuery struct {
	tuple
	protocol uint8
	in       link
	mark     uint32
}

// String returns the `ip route get` command that repeats the query.
func (q routeQuery) String() string {
	text := "ip route get " + q.destination.Addr().String()
	if q.source.IsValid() {
		text += " from " + q.source.Addr().String()
	}
	if q.in.name != "" {
		text += " iif " + q.in.name
	}
	if q.mark != 0 {
		text += fmt.Sprintf(" mark %#x", q.mark)
	}
	return text
}

// route is the result of a routeQuery.
type route struct {
	kind             uint8 // route type (RTN_*)
	link             link
	source           netip.Addr // preferred source address
	tableDescription string     // description of the routing table; empty for the main table
}

func (r route) isLocal() bool { return r.kind == unix.RTN_LOCAL }

func (r route) String() string {
	if r.isLocal() {
		return "local"
	}
	return strings.TrimSpace("dev " + r.link.name + " " + r.tableDescription)
}

func (k *kernelReader) routeTo(a netip.Addr) (route, error) {
	return k.lookupRoute(routeQuery{tuple: tuple{destination: netip.AddrPortFrom(a, 0)}})
}

// OutgoingInterface returns the interface through which the current network namespace sends a locally generated packet
// from sourcePort to the given destination.
func OutgoingInterface(protocol uint8, sourcePort uint16, to netip.AddrPort) (string, error) {
	return OutgoingInterfaceForMark(protocol, sourcePort, to, 0)
}

// OutgoingInterfaceForMark is like OutgoingInterface, for a packet with a mark.
func OutgoingInterfaceForMark(protocol uint8, sourcePort uint16, to netip.AddrPort, mark uint32) (string, error) {
	r, err := outgoingRoute(protocol, sourcePort, to, mark)
	return r.link.name, err
}

// IsUnroutable reports whether an error of OutgoingInterface means that the kernel has no usable route.
func IsUnroutable(err error) bool {
	return err != nil && checkFromError(err).Result == agentapi.CheckFailed
}

func outgoingRoute(protocol uint8, sourcePort uint16, to netip.AddrPort, mark uint32) (route, error) {
	k := &kernelReader{family: familyOf(to.Addr())}
	var err error
	if k.routeConn, err = netlink.Dial(unix.NETLINK_ROUTE, nil); err != nil {
		return route{}, fmt.Errorf("open routing socket: %w", err)
	}
	defer k.routeConn.Close()
	return k.lookupRoute(routeQuery{tuple: tuple{netip.AddrPortFrom(netip.Addr{}, sourcePort), to}, protocol: protocol, mark: mark})
}

func (k *kernelReader) routeFromPort(protocol uint8, sourcePort uint16, to netip.AddrPort) (route, error) {
	return k.lookupRoute(routeQuery{tuple: tuple{netip.AddrPortFrom(netip.Addr{}, sourcePort), to}, protocol: protocol})
}

// addressType classifies an address as the fib expression and the addrtype match do.
func (k *kernelReader) addressType(a netip.Addr) uint8 {
	if r, err := k.routeTo(a); err == nil {
		return r.kind
	}
	return unix.RTN_UNICAST
}

func (k *kernelReader) lookupRoute(q routeQuery) (route, error) { return k.routes.get(q, k.readRoute) }

// readRoute sends RTM_GETROUTE. It builds the request by hand because vishvananda/netlink cannot pass the protocol and
// ports.
func (k *kernelReader) readRoute(q routeQuery) (route, error) {
	const offsetType = 7 // offset of rtm_type in struct rtmsg
	header := zeroPadded([]byte{k.family, byte(q.destination.Addr().BitLen()), byte(q.source.Addr().BitLen())}, offsetType+1)
	header = append(header, nativeEndian32(unix.RTM_F_LOOKUP_TABLE)...)
	responses, err := nfnetlink.Request(k.routeConn, netlink.Header{Type: unix.RTM_GETROUTE}, header, q.encode)
	if err != nil {
		return route{}, k.explainRouteError(q, err)
	}
	m := responses[0]
	r := route{kind: m.Header[offsetType]}
	if k.family == unix.AF_INET6 && !r.isLocal() && k.disabledForwardingSysctl(q.in) != "" {
		// The kernel's IPv6 route lookup succeeds even if forwarding is disabled, so report that failure here.
		return route{}, k.explainRouteError(q, unix.EHOSTUNREACH)
	}
	r.source, _ = netip.AddrFromSlice(m.Bytes(unix.RTA_PREFSRC))
	if table := cStruct(m.Bytes(unix.RTA_TABLE)).u32(0); table != unix.RT_TABLE_MAIN && !r.isLocal() {
		r.tableDescription = k.describeTable(table)
	}
	r.link, err = k.readLink(cStruct(m.Bytes(unix.RTA_OIF)).u32(0), func(*netlink.AttributeEncoder) {})
	return r, err
}

func (q routeQuery) encode(e *netlink.AttributeEncoder) {
	e.Bytes(unix.RTA_DST, q.destination.Addr().AsSlice())
	e.Uint32(unix.RTA_MARK, q.mark)
	if q.source.IsValid() {
		e.Bytes(unix.RTA_SRC, q.source.Addr().AsSlice())
	}
	if q.in.index != 0 {
		e.Uint32(unix.RTA_IIF, q.in.index)
	}
	switch q.protocol {
	case unix.IPPROTO_TCP, unix.IPPROTO_UDP:
		e.Uint8(unix.RTA_IP_PROTO, q.protocol)
		e.Bytes(unix.RTA_SPORT, bigEndian16(q.source.Port()))
		e.Bytes(unix.RTA_DPORT, bigEndian16(q.destination.Port()))
	case unix.IPPROTO_ICMP, unix.IPPROTO_ICMPV6:
		e.Uint8(unix.RTA_IP_PROTO, q.protocol)
	}
}

// explainRouteError converts the error of a failed route lookup into a finding that names the likely cause.
func (k *kernelReader) explainRouteError(q routeQuery, err error) error {
	errno, _ := errors.AsType[unix.Errno](err)
	reason := map[unix.Errno]string{
		unix.ENETUNREACH:  "there is no route",
		unix.EHOSTUNREACH: "an unreachable route matches",
		unix.EACCES:       "a prohibit route or rule matches",
		unix.EINVAL:       "a blackhole route or rule matches, or the source fails reverse path filtering",
		unix.EXDEV:        "the source fails reverse path filtering (rp_filter)",
	}[errno]
	if reason == "" {
		return fmt.Errorf("%s: %w", q, err)
	}
	if setting := k.disabledForwardingSysctl(q.in); errno == unix.EHOSTUNREACH && setting != "" {
		reason = "sysctl " + setting + " is 0"
	}
	return newFinding(agentapi.CheckRoute, agentapi.CheckFailed, "packets to %s cannot be routed: %s (see `%s`)", q.destination.Addr(), reason, q)
}

// disabledForwardingSysctl returns the name of the sysctl that prevents forwarding from an interface, or "" if
// forwarding is enabled.
func (k *kernelReader) disabledForwardingSysctl(in link) string {
	if in.name == "" {
		return ""
	}
	setting := "net/ipv4/conf/" + in.name + "/forwarding"
	if k.family == unix.AF_INET6 {
		setting = "net/ipv6/conf/all/forwarding"
	}
	if value, err := os.ReadFile("/proc/sys/" + setting); err != nil || string(value) != "0\n" {
		return ""
	}
	return setting
}

// describeTable names a routing table, and the routing rule that refers to it if there is exactly one.
func (k *kernelReader) describeTable(table uint32) string {
	rules, _ := ReadRoutingRules(k.routeConn, k.family) // without the rules, the description names only the table
	rules = slices.DeleteFunc(rules, func(r RoutingRule) bool { return r.Table != int(table) })
	if len(rules) == 1 {
		return fmt.Sprintf("table %d by ip rule %d", table, rules[0].Priority)
	}
	return fmt.Sprint("table ", table)
}

func (k *kernelReader) linkByName(name string) (link, error) {
	l, err := k.readLink(0, func(e *netlink.AttributeEncoder) { e.String(unix.IFLA_IFNAME, name) })
	if errors.Is(err, unix.ENODEV) {
		return l, newFinding(agentapi.CheckRoute, agentapi.CheckFailed, "interface %s does not exist", name)
	}
	return l, err
}

func (k *kernelReader) readLink(index uint32, encode func(*netlink.AttributeEncoder)) (link, error) {
	const offsetType, offsetIndex, offsetFlags = 2, 4, 8 // field offsets in struct ifinfomsg
	header := make([]byte, unix.SizeofIfInfomsg)
	copy(header[offsetIndex:], nativeEndian32(index))
	responses, err := nfnetlink.Request(k.routeConn, netlink.Header{Type: unix.RTM_GETLINK}, header, encode)
	if err != nil {
		return link{}, fmt.Errorf("read interface: %w", err)
	}
	info := cStruct(responses[0].Header)
	return link{
		index: info.u32(offsetIndex), name: responses[0].Text(unix.IFLA_IFNAME),
		hardwareType: info.u16(offsetType), up: info.u32(offsetFlags)&unix.IFF_LOWER_UP != 0,
	}, nil
}

func (k *kernelReader) usesIPVS() bool {
	_, err := k.linkByName("kube-ipvs0")
	return err == nil
}
