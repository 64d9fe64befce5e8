package wireguard

import (
	"bytes"
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/linkwatch"
)

func openWatch() (*linkwatch.Watcher, error) {
	return linkwatch.Open(unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
		unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF,
		unix.RTNLGRP_IPV4_RULE, unix.RTNLGRP_IPV6_RULE)
}

// affectedBy reports whether a netlink event may concern the devices or their addresses, routes, rules or sysctls.
func (d *Device) affectedBy(m linkwatch.Message) bool {
	switch m.Header.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK:
		name := m.LinkName()
		return slices.ContainsFunc(d.lanes[:], func(l *lane) bool { return l.name == name })
	case unix.RTM_NEWADDR, unix.RTM_DELADDR:
		// A global address of any link may be the source of the routes to node IPs.
		isGlobal := len(m.Data) >= unix.SizeofIfAddrmsg && m.Data[3] == unix.RT_SCOPE_UNIVERSE
		return isGlobal || d.ownsLinkIndex(m.Index())
	case unix.RTM_NEWRULE, unix.RTM_DELRULE:
		if bytes.Equal(m.Attribute(unix.FRA_PROTOCOL), []byte{byte(routeProtocol)}) {
			return m.Header.Type == unix.RTM_DELRULE
		}
		priority := m.Attribute(unix.FRA_PRIORITY)
		return len(priority) == 4 && mustPrecedeRuleAt(int(binary.NativeEndian.Uint32(priority)))
	case unix.RTM_DELROUTE:
		return m.IsOwnRoute()
	case unix.RTM_NEWROUTE:
		// Another process may have replaced one of our routes.
		return m.Header.Flags&unix.NLM_F_REPLACE != 0 && !m.IsOwnRoute()
	case unix.RTM_NEWNETCONF:
		return m.Index() == linkwatch.AllLinks || d.ownsLinkIndex(m.Index())
	}
	return false
}

func (d *Device) ownsLinkIndex(index int) bool {
	return slices.ContainsFunc(d.lanes[:], func(l *lane) bool { return int(l.linkIndex.Load()) == index })
}
