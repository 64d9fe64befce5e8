package nfnetlink

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Constants of linux/netfilter/nfnetlink_log.h.
const (
	msgLogPacket, msgLogConfig                                                                      = unix.NFNL_SUBSYS_ULOG << 8, unix.NFNL_SUBSYS_ULOG<<8 | 1
	attrConfigCommand, attrConfigMode, attrConfigTimeout, attrConfigQueueThreshold, attrConfigFlags = 1, 2, 4, 5, 6
	commandBind, copyModePacket                                                                     = 1, 2
	flagSequence, flagConntrack                                                                     = 1, 4
	attrOutInterface, attrPayload, attrPrefix, attrSequence, attrConntrack                          = 5, 9, 10, 12, 18
)

const (
	// batchTimeoutCentiseconds is how long the kernel waits for a batch of packets to fill.
	batchTimeoutCentiseconds = 10
	// maxDatagramBytes is the size of the read buffer: 64 KiB for the largest IP packet, plus 4 KiB for its netlink
	// attributes.
	maxDatagramBytes = 1<<16 + 4<<10
)

// ErrDrained is returned by Read when the socket is empty, and the deadline has passed or the context is done.
var ErrDrained = errors.New("nothing is left to read")

// LogOptions configure a subscription to an NFLOG group.
type LogOptions struct {
	Group     uint16
	Buffer    int    // size of the socket's receive buffer in bytes; in a user namespace, net.core.rmem_max caps it
	CopyBytes uint32 // how many bytes of each packet to copy
	Batch     uint32 // how many packets the kernel batches into one datagram; a partial batch is sent after 100 ms
	Conntrack bool   // include each packet's conntrack entry, if the kernel has CONFIG_NETFILTER_NETLINK_GLUE_CT
}

// Log receives the packets of one NFLOG group. One goroutine may read at a time.
type Log struct {
	conn   *netlink.Conn
	raw    syscall.RawConn
	buffer []byte
}

// Packet is a logged packet.
type Packet struct {
	Payload      []byte // from the IP header on; valid until the next Read
	Prefix       string
	OutInterface int
	Sequence     uint32
	Entry        Entry
}

// OpenLog subscribes to a group in the calling thread's network namespace.
func OpenLog(o LogOptions) (*Log, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return nil, fmt.Errorf("open NFLOG socket: %w", err)
	}
	l := &Log{conn: conn, buffer: make([]byte, maxDatagramBytes)}
	if l.raw, err = conn.SyscallConn(); err == nil {
		err = errors.Join(conn.SetReadBuffer(o.Buffer), l.bind(o))
	}
	if err != nil {
		return nil, fmt.Errorf("bind NFLOG group %d (requires CONFIG_NETFILTER_NETLINK_LOG, and no other program may use the group): %w",
			o.Group, errors.Join(err, conn.Close()))
	}
	return l, nil
}

// bind subscribes to the NFLOG group. It sends all settings in the same request, so that no packet is logged with
// incomplete settings. If the kernel cannot attach conntrack entries, it subscribes without them.
func (l *Log) bind(o LogOptions) error {
	if !o.Conntrack {
		return l.configure(o, flagSequence)
	}
	err := l.configure(o, flagSequence|flagConntrack)
	// EAGAIN means that the kernel has just loaded the conntrack netlink module, so retry
	if errors.Is(err, unix.EAGAIN) {
		err = l.configure(o, flagSequence|flagConntrack)
	}
	if errors.Is(err, unix.EOPNOTSUPP) {
		err = l.configure(o, flagSequence)
	}
	return err
}

func (l *Log) configure(o LogOptions, flags byte) error {
	data, err := netlink.MarshalAttributes([]netlink.Attribute{
		{Type: attrConfigCommand, Data: []byte{commandBind}},
		{Type: attrConfigMode, Data: append(binary.BigEndian.AppendUint32(nil, o.CopyBytes), copyModePacket, 0)},
		{Type: attrConfigTimeout, Data: binary.BigEndian.AppendUint32(nil, batchTimeoutCentiseconds)},
		{Type: attrConfigQueueThreshold, Data: binary.BigEndian.AppendUint32(nil, o.Batch)},
		{Type: attrConfigFlags, Data: []byte{0, flags}},
	})
	if err != nil {
		return err
	}
	_, err = l.conn.Execute(netlink.Message{
		Header: netlink.Header{Type: msgLogConfig, Flags: netlink.Request | netlink.Acknowledge},
		Data:   append(binary.BigEndian.AppendUint16([]byte{unix.AF_UNSPEC, 0}, o.Group), data...),
	})
	return err
}

// Close ends the subscription.
func (l *Log) Close() error { return l.conn.Close() }

// Read returns the packets of the next datagram. It blocks until a datagram arrives, the deadline passes (zero means no
// deadline), or ctx is done. Even after the deadline or cancellation, it returns the packets that are already queued,
// and ErrDrained once there are none. The error unix.ENOBUFS means that packets were lost; reading can continue.
func (l *Log) Read(ctx context.Context, deadline time.Time) ([]Packet, error) {
	var n int
	var failed error
	receive := func(fd uintptr) bool {
		n, _, failed = unix.Recvfrom(int(fd), l.buffer, unix.MSG_DONTWAIT)
		return !errors.Is(failed, unix.EAGAIN)
	}
	for {
		err := l.raw.Control(func(fd uintptr) { receive(fd) })
		if err == nil && errors.Is(failed, unix.EAGAIN) {
			err = l.waitReadable(ctx, deadline, receive)
		}
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded), err == nil && errors.Is(failed, unix.EINTR):
			continue
		case err != nil:
			return nil, err
		case failed != nil:
			return nil, failed
		}
		return parseDatagram(l.buffer[:n]), nil
	}
}

// waitReadable calls receive whenever the socket is readable, until it succeeds.
func (l *Log) waitReadable(ctx context.Context, deadline time.Time, receive func(uintptr) bool) error {
	if ctx.Err() != nil || !deadline.IsZero() && !time.Now().Before(deadline) {
		return ErrDrained
	}
	if err := l.conn.SetReadDeadline(deadline); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = l.conn.SetReadDeadline(time.Unix(0, 1)) })()
	return l.raw.Read(receive)
}

func parseDatagram(b []byte) (packets []Packet) {
	messages, err := syscall.ParseNetlinkMessage(b)
	if err != nil {
		return nil
	}
	for _, m := range messages {
		if m.Header.Type == msgLogPacket && len(m.Data) >= HeaderLen {
			packets = append(packets, ParsePacket(m.Data[HeaderLen:]))
		}
	}
	return packets
}

// ParsePacket decodes the attributes of an NFLOG message.
func ParsePacket(attributes Attributes) Packet {
	var p Packet
	for a := range attributes.All() {
		switch a.Type {
		case attrPayload:
			p.Payload = a.Value
		case attrPrefix:
			p.Prefix = string(bytes.TrimRight(a.Value, "\x00"))
		case attrOutInterface:
			p.OutInterface = int(decodeBigEndian(a.Value))
		case attrSequence:
			p.Sequence = uint32(decodeBigEndian(a.Value))
		case attrConntrack:
			p.Entry = ParseEntry(a.Value)
		}
	}
	return p
}
