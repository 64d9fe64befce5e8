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

// Filler entries occupy the conntrack table. They carry fillerMark, use documentation addresses, and expire soon.
const (
	filling        = 0x6b697468
	fillingLasts   = 60
	messagesAtOnce = 400
)

// Message types and attributes from linux/netfilter/nfnetlink_conntrack.h.
const (
	makeConnection, endConnections         = 1 << 8, 1<<8 | 2
	original, reply, status, timeout, mark = 1, 2, 3, 7, 8
	markMask                               = 21
	addresses, protocol                    = 1, 2
	answeredAndKept                        = 2 | 4 | 8 // IPS_SEEN_REPLY, IPS_ASSURED, IPS_CONFIRMED
)

// FillConnections adds assured entries to a node's conntrack table until it is full.
func (c *Cluster) FillConnections(node string) error {
	return c.withConnections(node, func(socket int) error {
		for made := uint32(0); ; {
			var all []byte
			for range messagesAtOnce {
				made++
				client, server := []byte{192, 0, 2, byte(made >> 16)}, []byte{198, 51, 100, 1}
				there, back := binary.BigEndian.AppendUint16(nil, uint16(made)), []byte{0, 9}
				all = append(all, message(makeConnection, unix.NLM_F_CREATE,
					attribute(original|unix.NLA_F_NESTED, tuple(client, server, there, back)), attribute(reply|unix.NLA_F_NESTED, tuple(server, client, back, there)),
					attribute(status, number(answeredAndKept)), attribute(timeout, number(fillingLasts)), attribute(mark, number(filling)))...)
			}
			if err := unix.Sendto(socket, all, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
				return fmt.Errorf("make connections: %w", err)
			}
			count, limit := inTable("nf_conntrack_count"), inTable("nf_conntrack_max")
			if limit == 0 || made > 1<<24 {
				return errors.New("the table of connections cannot be filled")
			}
			if count >= limit {
				return nil
			}
		}
	})
}

// ForgetConnections deletes the conntrack entries that FillConnections added.
func (c *Cluster) ForgetConnections(node string) error {
	return c.withConnections(node, func(socket int) error {
		end := message(endConnections, 0, attribute(mark, number(filling)), attribute(markMask, number(1<<32-1)))
		return unix.Sendto(socket, end, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
	})
}

// withConntrackSocket calls do with a netfilter netlink socket in the node's network namespace.
func (c *Cluster) withConnections(node string, do func(socket int) error) error {
	if _, err := c.node(node); err != nil {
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
func inTable(name string) int {
	text, _ := os.ReadFile("/proc/sys/net/netfilter/" + name)
	n, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	return n
}

func message(kind uint16, flags uint16, attributes ...[]byte) []byte {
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
func attribute(kind uint16, values ...[]byte) []byte {
	b := []byte{0, 0, 0, 0}
	for _, v := range values {
		b = append(b, v...)
	}
	binary.NativeEndian.PutUint16(b, uint16(len(b)))
	binary.NativeEndian.PutUint16(b[2:], kind)
	return append(b, make([]byte, (4-len(b)%4)%4)...)
}

func number(n uint32) []byte { return binary.BigEndian.AppendUint32(nil, n) }

// udpTuple encodes the conntrack tuple of one direction of a UDP connection.
func tuple(source, destination, from, to []byte) []byte {
	return append(attribute(addresses|unix.NLA_F_NESTED, attribute(1, source), attribute(2, destination)),
		attribute(protocol|unix.NLA_F_NESTED, attribute(1, []byte{unix.IPPROTO_UDP}), attribute(2, from), attribute(3, to))...)
}
