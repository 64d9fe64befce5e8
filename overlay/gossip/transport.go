package gossip

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/sys/unix"
)

// transport implements memberlist.NodeAwareTransport with one UDP and one TCP socket, both bound to the member's
// address.
//
// Incoming traffic reaches memberlist only if it passes the rate limiter and is well-formed. Even when encrypted with
// the cluster's key, some malformed messages would crash memberlist or cost it unbounded time or memory.
//
// Packets are read into a shared buffer and then copied, so a queued packet uses only its own length, not 64 KiB as in
// memberlist's own transport.
type transport struct {
	bindAddr netip.AddrPort
	limiter  *limiter
	dials    *dialTracker
	udp      *net.UDPConn
	tcp      *net.TCPListener
	packets  chan *memberlist.Packet
	streams  chan net.Conn
	closed   chan struct{}
	readers  sync.WaitGroup
	once     sync.Once
	keys     func() [][]byte
	// onUndecryptable is called for a packet that none of the cluster's keys decrypts.
	onUndecryptable func(text string)
}

const (
	receiveBufferBytes = 2 << 20
	errorRetryDelay    = 100 * time.Millisecond
)

func newTransport(bind netip.AddrPort, l *limiter, keys func() [][]byte, onUndecryptable func(string)) (*transport, error) {
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error { return withSocketFD(c, configureUDPSocket) }}
	udp, err := config.ListenPacket(context.Background(), "udp", bind.String())
	if err != nil {
		return nil, err
	}
	tcp, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(bind))
	if err != nil {
		return nil, errors.Join(err, udp.Close())
	}
	t := &transport{
		bindAddr: bind, limiter: l, keys: keys, onUndecryptable: onUndecryptable, udp: udp.(*net.UDPConn), tcp: tcp,
		packets: make(chan *memberlist.Packet), streams: make(chan net.Conn), closed: make(chan struct{}),
	}
	return t, nil
}

// startReaders starts receiving packets and accepting streams.
func (t *transport) startReaders() {
	t.readers.Go(t.readPackets)
	t.readers.Go(t.acceptStreams)
}

func withSocketFD(c syscall.RawConn, set func(fd int) error) error {
	var err error
	if outer := c.Control(func(fd uintptr) { err = set(int(fd)) }); outer != nil {
		return outer
	}
	return err
}

// configureUDPSocket enlarges the receive buffer for bursts, and enables the kernel's drop counter. It first tries
// SO_RCVBUFFORCE, which can exceed the system's buffer limit but needs CAP_NET_ADMIN, and falls back to SO_RCVBUF.
func configureUDPSocket(fd int) error {
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, receiveBufferBytes) != nil {
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, receiveBufferBytes); err != nil {
			return fmt.Errorf("enlarge receive buffer: %w", err)
		}
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RXQ_OVFL, 1); err != nil {
		return fmt.Errorf("enable the socket's drop counter: %w", err)
	}
	return nil
}

func (t *transport) readPackets() {
	buffer, oob := make([]byte, maxPacketBytes+1), make([]byte, unix.CmsgSpace(4))
	for {
		n, oobn, _, from, err := t.udp.ReadMsgUDPAddrPort(buffer, oob)
		at := time.Now()
		if err != nil {
			if !t.waitToRetry(err) {
				return
			}
			continue
		}
		t.recordSocketDrops(oob[:oobn])
		if !t.limiter.allowPacket(from.Addr().Unmap(), n) {
			continue
		}
		if !t.acceptsPacket(buffer[:n], from) {
			continue
		}
		p := &memberlist.Packet{Buf: bytes.Clone(buffer[:n]), From: net.UDPAddrFromAddrPort(from), Timestamp: at}
		select {
		case t.packets <- p:
		case <-t.closed:
			return
		}
	}
}

// acceptsPacket reports whether a packet decrypts and is safe for memberlist to parse. A rejected packet is counted.
func (t *transport) acceptsPacket(packet []byte, from netip.AddrPort) bool {
	text, ok := decryptMessage(t.keys(), packet, nil)
	if !ok {
		t.onUndecryptable("packet from " + from.String())
		return false
	}
	if !isSafePacket(text) {
		t.limiter.countDrop(Unreadable)
		return false
	}
	return true
}

// recordSocketDrops reads the kernel's drop counter (SO_RXQ_OVFL) from a packet's control messages. The kernel includes
// the counter only after the first drop.
func (t *transport) recordSocketDrops(oob []byte) {
	if len(oob) == 0 {
		return
	}
	header, data, _, err := unix.ParseOneSocketControlMessage(oob)
	if err == nil && header.Level == unix.SOL_SOCKET && header.Type == unix.SO_RXQ_OVFL && len(data) >= 4 {
		t.limiter.recordSocketDrops(binary.NativeEndian.Uint32(data))
	}
}

func (t *transport) acceptStreams() {
	for {
		c, err := t.tcp.AcceptTCP()
		if err != nil {
			if !t.waitToRetry(err) {
				return
			}
			continue
		}
		quota := t.limiter.admitStream(c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap())
		if quota == nil {
			c.SetLinger(0)
			c.Close()
			continue
		}
		select {
		case t.streams <- &checkedStream{Conn: c, keys: t.keys, quota: quota}:
		case <-t.closed:
			c.Close()
			return
		}
	}
}

// waitToRetry sleeps briefly after a socket error, and returns false if the transport is closed.
func (t *transport) waitToRetry(err error) bool {
	if errors.Is(err, net.ErrClosed) {
		return false
	}
	select {
	case <-t.closed:
		return false
	case <-time.After(errorRetryDelay):
		return true
	}
}

// FinalAdvertiseAddr implements memberlist.Transport.
func (t *transport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.bindAddr.Addr().AsSlice(), int(t.bindAddr.Port()), nil
}

// WriteTo implements memberlist.Transport.
func (t *transport) WriteTo(b []byte, addr string) (time.Time, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return time.Time{}, err
	}
	_, err = t.udp.WriteToUDPAddrPort(b, to)
	return time.Now(), err
}

// WriteToAddress implements memberlist.NodeAwareTransport.
func (t *transport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return t.WriteTo(b, a.Addr)
}

// DialTimeout implements memberlist.Transport. It connects from the bound IP, because other members recognize this
// member by its source IP.
func (t *transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, err
	}
	d := net.Dialer{Timeout: timeout, LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(t.bindAddr.Addr(), 0))}
	start := time.Now()
	c, err := d.Dial("tcp", addr)
	t.dials.record(to.Addr().Unmap(), start, err)
	if err != nil {
		return nil, err
	}
	return &checkedStream{Conn: c, keys: t.keys}, nil
}

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (t *transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return t.DialTimeout(a.Addr, timeout)
}

// PacketCh implements memberlist.Transport.
func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// StreamCh implements memberlist.Transport.
func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

// Shutdown implements memberlist.Transport.
func (t *transport) Shutdown() error {
	var failed error
	t.once.Do(func() {
		close(t.closed)
		failed = errors.Join(t.udp.Close(), t.tcp.Close())
		t.readers.Wait()
	})
	return failed
}
