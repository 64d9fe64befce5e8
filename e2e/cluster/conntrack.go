package cluster

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// These constants describe the dummy entries with which FillConntrack fills a conntrack table. The entries carry
// fillerMark, use IP ranges reserved for documentation, and expire soon.
const (
	fillerMark           = 0x6b697468
	fillerTimeoutSeconds = 60
	messagesPerBatch     = 400
)

// Message types and attributes from linux/netfilter/nfnetlink_conntrack.h.
const (
	ctMsgNew, ctMsgDelete                                       = 1 << 8, 1<<8 | 2
	ctaTupleOrig, ctaTupleReply, ctaStatus, ctaTimeout, ctaMark = 1, 2, 3, 7, 8
	ctaMarkMask                                                 = 21
	ctaTupleIP, ctaTupleProto                                   = 1, 2
	// statusAssured is IPS_SEEN_REPLY | IPS_ASSURED | IPS_CONFIRMED.
	statusAssured = 2 | 4 | 8
)

// FillConntrack fills a node's conntrack table with dummy entries. The entries are marked as assured, so that the
// kernel does not evict them to make room.
func (c *Cluster) FillConntrack(node string) error {
	return c.withConntrackSocket(node, func(socket int) error {
		for created := uint32(0); ; {
			var all []byte
			for range messagesPerBatch {
				created++
				client, server := []byte{192, 0, 2, byte(created >> 16)}, []byte{198, 51, 100, 1}
				clientPort, serverPort := binary.BigEndian.AppendUint16(nil, uint16(created)), []byte{0, 9}
				all = append(all, netfilterMessage(ctMsgNew, unix.NLM_F_CREATE,
					netlinkAttr(ctaTupleOrig|unix.NLA_F_NESTED, udpTuple(client, server, clientPort, serverPort)), netlinkAttr(ctaTupleReply|unix.NLA_F_NESTED, udpTuple(server, client, serverPort, clientPort)),
					netlinkAttr(ctaStatus, bigEndian32(statusAssured)), netlinkAttr(ctaTimeout, bigEndian32(fillerTimeoutSeconds)), netlinkAttr(ctaMark, bigEndian32(fillerMark)))...)
			}
			if err := unix.Sendto(socket, all, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
				return fmt.Errorf("make connections: %w", err)
			}
			count, limit := readConntrackSysctl("nf_conntrack_count"), readConntrackSysctl("nf_conntrack_max")
			if limit == 0 || created > 1<<24 {
				return errors.New("the table of connections cannot be filled")
			}
			if count >= limit {
				return nil
			}
		}
	})
}

// RemoveConntrackFiller deletes the conntrack entries that FillConntrack added.
func (c *Cluster) RemoveConntrackFiller(node string) error {
	return c.withConntrackSocket(node, func(socket int) error {
		request := netfilterMessage(ctMsgDelete, 0, netlinkAttr(ctaMark, bigEndian32(fillerMark)), netlinkAttr(ctaMarkMask, bigEndian32(1<<32-1)))
		return unix.Sendto(socket, request, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
	})
}

// withConntrackSocket calls do with a netfilter netlink socket in the node's network namespace.
func (c *Cluster) withConntrackSocket(node string, do func(socket int) error) error {
	if _, err := c.nodeByName(node); err != nil {
		return err
	}
	return inNetns(node, func() error {
		socket, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
		if err != nil {
			return err
		}
		defer unix.Close(socket)
		return do(socket)
	})
}

// readConntrackSysctl returns a net.netfilter sysctl of the current thread's network namespace, or 0 on error.
func readConntrackSysctl(name string) int {
	text, _ := os.ReadFile("/proc/sys/net/netfilter/" + name)
	n, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	return n
}

func netfilterMessage(kind uint16, flags uint16, attributes ...[]byte) []byte {
	body := []byte{unix.AF_INET, 0, 0, 0} // struct nfgenmsg
	for _, a := range attributes {
		body = append(body, a...)
	}
	b := binary.NativeEndian.AppendUint32(nil, uint32(unix.SizeofNlMsghdr+len(body)))
	b = binary.NativeEndian.AppendUint16(b, kind)
	b = binary.NativeEndian.AppendUint16(b, flags|unix.NLM_F_REQUEST)
	return append(append(b, 0, 0, 0, 0, 0, 0, 0, 0), body...)
}

// netlinkAttr encodes a netlink attribute, padded to a multiple of four bytes.
func netlinkAttr(kind uint16, values ...[]byte) []byte {
	b := []byte{0, 0, 0, 0}
	for _, v := range values {
		b = append(b, v...)
	}
	binary.NativeEndian.PutUint16(b, uint16(len(b)))
	binary.NativeEndian.PutUint16(b[2:], kind)
	return append(b, make([]byte, (4-len(b)%4)%4)...)
}

func bigEndian32(n uint32) []byte { return binary.BigEndian.AppendUint32(nil, n) }

// udpTuple encodes the conntrack tuple of one direction of a UDP connection.
func udpTuple(source, destination, from, to []byte) []byte {
	return append(netlinkAttr(ctaTupleIP|unix.NLA_F_NESTED, netlinkAttr(1, source), netlinkAttr(2, destination)),
		netlinkAttr(ctaTupleProto|unix.NLA_F_NESTED, netlinkAttr(1, []byte{unix.IPPROTO_UDP}), netlinkAttr(2, from), netlinkAttr(3, to))...)
}
