package linkwatch

import (
	"encoding/binary"
	"net/netip"
	"syscall"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// AllLinks is what Message.Index returns for an RTM_NEWNETCONF notification about the sysctls under conf/all.
const AllLinks = -1

// OwnProtocol is the routing protocol number that marks the mesh's routes and rules, as routing daemons mark theirs.
const OwnProtocol = 0x4b

// Constants from linux/netconf.h, which package unix lacks.
const (
	sizeofNetconfMsg   = 4
	attrNetconfIfindex = 1
)

// Message is one rtnetlink notification. Its methods return zero values for fields that it does not contain.
type Message struct {
	Header syscall.NlMsghdr
	Data   []byte
	// NamespaceID is the ID (nsid) of the network namespace that sent the notification. It is valid only if
	// HasNamespaceID is set, which needs [Watcher.IncludePeerNamespaces].
	NamespaceID    int
	HasNamespaceID bool
}

// Attribute returns the value of a top-level attribute, such as unix.IFLA_ADDRESS of a link.
func (m Message) Attribute(kind uint16) []byte {
	attributes, err := netlink.NewAttributeDecoder(m.Data[min(m.headerSize(), len(m.Data)):])
	for err == nil && attributes.Next() {
		if attributes.Type() == kind {
			return attributes.Bytes()
		}
	}
	return nil
}

func (m Message) headerSize() int {
	switch m.Header.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK:
		return unix.SizeofIfInfomsg
	case unix.RTM_NEWADDR, unix.RTM_DELADDR:
		return unix.SizeofIfAddrmsg
	case unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH:
		return unix.SizeofNdMsg
	case unix.RTM_NEWROUTE, unix.RTM_DELROUTE, unix.RTM_NEWRULE, unix.RTM_DELRULE:
		return unix.SizeofRtMsg
	case unix.RTM_NEWNETCONF:
		return sizeofNetconfMsg
	}
	return len(m.Data)
}

// Index returns the index of the link that a link, address, neighbor, route or netconf notification refers to.
func (m Message) Index() int {
	var value []byte
	switch m.Header.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK, unix.RTM_NEWADDR, unix.RTM_DELADDR, unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH:
		value = m.Data[min(4, len(m.Data)):]
	case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
		value = m.Attribute(unix.RTA_OIF)
	case unix.RTM_NEWNETCONF:
		value = m.Attribute(attrNetconfIfindex)
	}
	if len(value) < 4 {
		return 0
	}
	return int(int32(binary.NativeEndian.Uint32(value)))
}

// IsOwnRoute reports whether the notification of a route has OwnProtocol.
func (m Message) IsOwnRoute() bool {
	const protocolOffset = 5 // in struct rtmsg
	return len(m.Data) >= unix.SizeofRtMsg && m.Data[protocolOffset] == OwnProtocol
}

// Destination returns the destination of a route, and whether it is a unicast route.
func (m Message) Destination() (_ netip.Prefix, isUnicast bool) {
	const familyOffset, prefixLenOffset, typeOffset = 0, 1, 7 // in struct rtmsg
	isRoute := m.Header.Type == unix.RTM_NEWROUTE || m.Header.Type == unix.RTM_DELROUTE
	if !isRoute || len(m.Data) < unix.SizeofRtMsg {
		return netip.Prefix{}, false
	}
	addr, ok := netip.AddrFromSlice(m.Attribute(unix.RTA_DST))
	switch {
	case ok:
	case m.Data[familyOffset] == unix.AF_INET: // a default route lacks the attribute
		addr = netip.IPv4Unspecified()
	default:
		addr = netip.IPv6Unspecified()
	}
	return netip.PrefixFrom(addr, int(m.Data[prefixLenOffset])), m.Data[typeOffset] == unix.RTN_UNICAST
}

// LinkName returns the interface name in a link notification.
func (m Message) LinkName() string { return unix.ByteSliceToString(m.Attribute(unix.IFLA_IFNAME)) }
