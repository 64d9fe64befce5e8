package nfnetlink

import (
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nldump"
)

// Message is a netlink response: the fixed header of its subsystem, such as struct nfgenmsg, and attributes.
type Message struct {
	Header []byte
	Attributes
}

// Request sends a netlink message and returns the responses. The message consists of the subsystem's fixed header, and
// the attributes that encode adds. The responses' fixed header is assumed to have the same size as header. If there is
// no response, Request returns unix.ENODATA, except for a dump. It repeats an interrupted dump.
func Request(conn *netlink.Conn, h netlink.Header, header []byte, encode func(*netlink.AttributeEncoder)) ([]Message, error) {
	encoder := netlink.NewAttributeEncoder()
	encode(encoder)
	body, err := encoder.Encode()
	if err != nil {
		return nil, err
	}
	h.Flags |= netlink.Request
	responses, err := nldump.Retry(func() ([]netlink.Message, error) {
		responses, err := conn.Execute(netlink.Message{Header: h, Data: slices.Concat(header, body)})
		if slices.ContainsFunc(responses, func(m netlink.Message) bool { return m.Header.Flags&netlink.DumpInterrupted != 0 }) {
			return nil, nldump.ErrInterrupted
		}
		return responses, err
	})
	if err != nil {
		return nil, err
	}
	var all []Message
	for _, r := range responses {
		if len(r.Data) >= len(header) {
			all = append(all, Message{r.Data[:len(header)], r.Data[len(header):]})
		}
	}
	if len(all) == 0 && h.Flags&netlink.Dump == 0 {
		return nil, unix.ENODATA
	}
	return all, nil
}

// NftablesRequest is Request for an nftables message type, such as unix.NFT_MSG_GETRULE, and a table family.
func NftablesRequest(conn *netlink.Conn, typ netlink.HeaderType, flags netlink.HeaderFlags, family uint8, encode func(*netlink.AttributeEncoder)) ([]Message, error) {
	h := netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | typ, Flags: flags}
	return Request(conn, h, []byte{family, unix.NFNETLINK_V0, 0, 0}, encode)
}
