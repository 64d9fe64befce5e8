package hosttrace

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// isRedirected reports whether the calling thread's network namespace has translated a connection's destination. It
// asks conntrack, because a service mesh's rules match the socket's owner, which netwalk cannot predict.
func isRedirected(protocol uint8, from, to netip.AddrPort) bool {
	const statusDNAT = 1 << 5 // IPS_DST_NAT in linux/netfilter/nf_conntrack_common.h
	entries, err := newConntrackLookup(protocol, from, to).Execute(unix.NETLINK_NETFILTER, 0)
	if err != nil || len(entries) == 0 {
		return false // a namespace without NAT rules tracks no connections
	}
	attributes, _ := nl.ParseRouteAttr(entries[0][nl.SizeofNfgenmsg:])
	return slices.ContainsFunc(attributes, func(a syscall.NetlinkRouteAttr) bool {
		return a.Attr.Type == nl.CTA_STATUS && binary.BigEndian.Uint32(a.Value)&statusDNAT != 0
	})
}

func newConntrackLookup(protocol uint8, from, to netip.AddrPort) *nl.NetlinkRequest {
	header := nl.Nfgenmsg{NfgenFamily: unix.AF_INET}
	source, destination := nl.CTA_IP_V4_SRC, nl.CTA_IP_V4_DST
	if to.Addr().Is6() {
		header.NfgenFamily = unix.AF_INET6
		source, destination = nl.CTA_IP_V6_SRC, nl.CTA_IP_V6_DST
	}
	tuple := nl.NewRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_ORIG, nil)
	ips := tuple.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_IP, nil)
	ips.AddRtAttr(source, from.Addr().AsSlice())
	ips.AddRtAttr(destination, to.Addr().AsSlice())
	ports := tuple.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_PROTO, nil)
	ports.AddRtAttr(nl.CTA_PROTO_NUM, []byte{protocol})
	ports.AddRtAttr(nl.CTA_PROTO_SRC_PORT, nl.BEUint16Attr(from.Port()))
	ports.AddRtAttr(nl.CTA_PROTO_DST_PORT, nl.BEUint16Attr(to.Port()))
	// Some kernels mark the entry as a part of a dump, so only the acknowledgment ends the response.
	request := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|nl.IPCTNL_MSG_CT_GET, unix.NLM_F_ACK)
	request.AddData(&header)
	request.AddData(tuple)
	return request
}
