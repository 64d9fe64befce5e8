package kernel

import (
	"encoding/binary"
	"errors"
	"net/netip"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/conntrack"
)

// FindTCP returns the entry to which a TCP packet with the given addresses belongs, in either direction. It returns
// zero values if there is none. Unlike a dump, it takes constant time.
func (Table) FindTCP(from, to netip.AddrPort) (found conntrack.Connection, name conntrack.EntryKey, err error) {
	family, source, destination := uint8(unix.AF_INET), nl.CTA_IP_V4_SRC, nl.CTA_IP_V4_DST
	if from.Addr().Is6() {
		family, source, destination = unix.AF_INET6, nl.CTA_IP_V6_SRC, nl.CTA_IP_V6_DST
	}
	tuple := nl.NewRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_ORIG, nil)
	addresses := tuple.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_IP, nil)
	addresses.AddRtAttr(source, from.Addr().AsSlice())
	addresses.AddRtAttr(destination, to.Addr().AsSlice())
	ports := tuple.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_PROTO, nil)
	ports.AddRtAttr(nl.CTA_PROTO_NUM, []byte{unix.IPPROTO_TCP})
	ports.AddRtAttr(nl.CTA_PROTO_SRC_PORT, binary.BigEndian.AppendUint16(nil, from.Port()))
	ports.AddRtAttr(nl.CTA_PROTO_DST_PORT, binary.BigEndian.AppendUint16(nil, to.Port()))
	// The kernel marks its answer as multipart, but does not end it. The acknowledgment does.
	req := newCtnetlinkRequest(nl.IPCTNL_MSG_CT_GET, unix.NLM_F_ACK, family)
	req.AddData(tuple)
	err = dump(req, func(c conntrack.Connection, key func() conntrack.EntryKey) { found, name = c, key() })
	if errors.Is(err, unix.ENOENT) {
		err = nil
	}
	return found, name, err
}
