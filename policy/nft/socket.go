package nft

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"syscall"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/internal/linux/nldump"
)

const socketBufferBytes = 8 << 20

// socket is a netlink socket for nftables. The kernel processes a message synchronously, so its responses are queued by
// the time the send call returns.
type socket struct {
	conn       *netlink.Conn
	raw        syscall.RawConn
	portID     uint32
	receiveBuf []byte

	mu        sync.Mutex // serializes batches and requests
	seq       uint32
	sendBuf   []byte
	ownership tableOwnership
}

func dial(ns int) (*socket, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{NetNS: ns})
	if errors.Is(err, unix.EPROTONOSUPPORT) {
		return nil, missingFeatureError("CONFIG_NETFILTER_NETLINK (module nfnetlink)", err)
	}
	if err != nil {
		return nil, fmt.Errorf("open netfilter socket: %w", err)
	}
	s := &socket{conn: conn, receiveBuf: make([]byte, 1<<16)}
	if err := s.setUp(); err != nil {
		return nil, errors.Join(fmt.Errorf("set up netfilter socket: %w", err), conn.Close())
	}
	return s, nil
}

func (s *socket) setUp() error {
	if err := errors.Join(s.conn.SetReadBuffer(socketBufferBytes), s.conn.SetWriteBuffer(socketBufferBytes),
		s.conn.SetOption(netlink.ExtendedAcknowledge, true), s.conn.SetOption(netlink.CapAcknowledge, true)); err != nil {
		return err
	}
	raw, err := s.conn.SyscallConn()
	if err != nil {
		return err
	}
	s.raw = raw
	var address unix.Sockaddr
	if cerr := raw.Control(func(fd uintptr) { address, err = unix.Getsockname(int(fd)) }); cerr != nil || err != nil {
		return errors.Join(cerr, err)
	}
	s.portID = address.(*unix.SockaddrNetlink).Pid
	return nil
}

// batchLimit returns the maximum size of a batch in bytes: half of the socket's send buffer, which net.core.wmem_max
// caps in a user namespace. The other half is a safety margin, because message sizes are only estimated.
func (s *socket) batchLimit() (int, error) {
	var size int
	var err error
	cerr := s.raw.Control(func(fd uintptr) { size, err = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUF) })
	return size / 2, errors.Join(cerr, err)
}

// send assigns sequence numbers to the messages, and sends them in one datagram. It avoids the methods of s.conn, which
// start a goroutine per call and so double the cost of a small batch.
func (s *socket) send(messages []netlink.Message) error {
	s.sendBuf = s.sendBuf[:0]
	for i := range messages {
		h := &messages[i].Header
		s.seq++
		h.Sequence = s.seq
		s.sendBuf = binary.NativeEndian.AppendUint32(s.sendBuf, uint32(unix.SizeofNlMsghdr+len(messages[i].Data)))
		s.sendBuf = binary.NativeEndian.AppendUint16(s.sendBuf, uint16(h.Type))
		s.sendBuf = binary.NativeEndian.AppendUint16(s.sendBuf, uint16(h.Flags))
		s.sendBuf = binary.NativeEndian.AppendUint32(s.sendBuf, h.Sequence)
		s.sendBuf = append(append(s.sendBuf, 0, 0, 0, 0), messages[i].Data...)
	}
	var err error
	werr := s.raw.Write(func(fd uintptr) bool {
		err = unix.Sendto(int(fd), s.sendBuf, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
		return !errors.Is(err, unix.EAGAIN)
	})
	return errors.Join(werr, err)
}

// receive returns the next datagram without blocking, or nil if there is none.
func (s *socket) receive() ([]byte, error) {
	var n int
	var err error
	rerr := s.raw.Read(func(fd uintptr) bool {
		n, _, err = unix.Recvfrom(int(fd), s.receiveBuf, unix.MSG_DONTWAIT)
		return true
	})
	if errors.Is(err, unix.EAGAIN) {
		return nil, rerr
	}
	return s.receiveBuf[:max(n, 0)], errors.Join(rerr, err)
}

// kernelMessage is one netlink message from the kernel.
type kernelMessage struct {
	typ   uint16
	flags netlink.HeaderFlags
	seq   uint32
	data  []byte
}

func splitMessages(b []byte) []kernelMessage {
	var out []kernelMessage
	for len(b) >= unix.SizeofNlMsghdr {
		n := int(binary.NativeEndian.Uint32(b))
		if n < unix.SizeofNlMsghdr || n > len(b) {
			break
		}
		out = append(out, kernelMessage{
			typ:   binary.NativeEndian.Uint16(b[4:]),
			flags: netlink.HeaderFlags(binary.NativeEndian.Uint16(b[6:])),
			seq:   binary.NativeEndian.Uint32(b[8:]),
			data:  b[unix.SizeofNlMsghdr:n],
		})
		b = b[min(len(b), (n+3)&^3):]
	}
	return out
}

// discardStaleResponses discards responses that are left over from an earlier request.
func (s *socket) discardStaleResponses() error {
	for {
		b, err := s.receive()
		if err != nil && !errors.Is(err, unix.ENOBUFS) {
			return fmt.Errorf("empty netfilter socket: %w", err)
		}
		if b == nil {
			return nil
		}
	}
}

// errDumpInterrupted means that a transaction was committed during a dump, in any table of the network namespace.
var errDumpInterrupted = fmt.Errorf("concurrent nftables transactions repeatedly interrupted the dump: %w", nldump.ErrInterrupted)

// dump returns all objects of a message type that match the filter attributes. It retries an interrupted dump.
func (s *socket) dump(typ uint16, filter ...netlink.Attribute) ([]nfnetlink.Attributes, error) {
	out, err := nldump.Retry(func() ([]nfnetlink.Attributes, error) { return s.request(typ, netlink.Dump, filter...) })
	if err != nil {
		return nil, err
	}
	return out, nil
}

// request sends one message and returns the responses. With errDumpInterrupted, it returns the inconsistent result too.
func (s *socket) request(typ uint16, flags netlink.HeaderFlags, filter ...netlink.Attribute) ([]nfnetlink.Attributes, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.discardStaleResponses(); err != nil {
		return nil, err
	}
	data, err := netlink.MarshalAttributes(filter)
	if err != nil {
		return nil, err
	}
	header := netlink.Header{Type: netlink.HeaderType(unix.NFNL_SUBSYS_NFTABLES<<8 | typ), Flags: netlink.Request | flags}
	if err := s.send([]netlink.Message{{Header: header, Data: append([]byte{unix.NFPROTO_INET, 0, 0, 0}, data...)}}); err != nil {
		return nil, err
	}
	var out []nfnetlink.Attributes
	for interrupted := false; ; {
		b, err := s.receive()
		if err != nil {
			return nil, err
		}
		if b == nil {
			return out, nil
		}
		for _, r := range splitMessages(b) {
			interrupted = interrupted || r.flags&netlink.DumpInterrupted != 0
			switch done, err := isEndOfDump(r); {
			case err != nil:
				return nil, err
			case done && interrupted:
				return out, errDumpInterrupted
			case done:
				return out, nil
			case len(r.data) >= nfnetlink.HeaderLen:
				out = append(out, append([]byte(nil), r.data[nfnetlink.HeaderLen:]...))
			}
		}
	}
}

// isEndOfDump reports whether r ends a dump, and returns the error that it carries.
func isEndOfDump(r kernelMessage) (bool, error) {
	if r.typ != unix.NLMSG_DONE && r.typ != unix.NLMSG_ERROR {
		return false, nil
	}
	if len(r.data) < 4 {
		return true, nil
	}
	if errno := unix.Errno(-int32(binary.NativeEndian.Uint32(r.data))); errno != 0 {
		return true, errno
	}
	return true, nil
}
