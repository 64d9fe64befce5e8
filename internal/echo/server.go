package echo

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
)

// requestHeader starts every TCP request. Up is the number of payload bytes that follow it, and Down the number that
// the server must send after its identity line.
type requestHeader struct{ Up, Down uint32 }

// Serve runs the server on Port and OtherPort, for TCP and UDP, until ctx is done. It identifies itself as name.
func Serve(ctx context.Context, name string) error {
	s := server{name: name}
	failed := make(chan error, 4)
	for _, port := range []int{Port, OtherPort} {
		address := fmt.Sprintf(":%d", port)
		streams, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
		if err != nil {
			return err
		}
		defer func() { _ = streams.Close() }()
		packets, err := new(net.ListenConfig).ListenPacket(ctx, "udp", address)
		if err != nil {
			return err
		}
		defer func() { _ = packets.Close() }()
		go func() { failed <- s.serveTCP(streams) }()
		go func() { failed <- s.serveUDP(packets) }()
	}
	select {
	case <-ctx.Done():
		return nil
	case err := <-failed:
		return err
	}
}

type server struct{ name string }

// identityLine returns the server's response: its name and the client's address.
func (s server) identityLine(client net.Addr) string { return s.name + " " + client.String() + "\n" }

func (s server) serveTCP(l net.Listener) error {
	for {
		conn, err := l.Accept()
		if err != nil {
			return err
		}
		go func() {
			defer func() { _ = conn.Close() }()
			s.handleConn(conn) // failures are not logged here, because the client reports them
		}()
	}
}

// handleConn reads the request's payload, sends the identity line and the requested payload, and then echoes all
// further input.
func (s server) handleConn(conn net.Conn) {
	var want requestHeader
	if err := binary.Read(conn, binary.BigEndian, &want); err != nil || want.Up > maxBytes || want.Down > maxBytes {
		return
	}
	if _, err := io.CopyN(io.Discard, conn, int64(want.Up)); err != nil {
		return
	}
	if _, err := io.WriteString(conn, s.identityLine(conn.RemoteAddr())); err != nil {
		return
	}
	if _, err := io.CopyN(conn, zeroReader{}, int64(want.Down)); err != nil {
		return
	}
	_, _ = io.Copy(conn, conn)
}

// zeroReader is an endless stream of zero bytes.
type zeroReader struct{}

func (zeroReader) Read(b []byte) (int, error) {
	clear(b)
	return len(b), nil
}

func (s server) serveUDP(conn net.PacketConn) error {
	b := make([]byte, 64)
	for {
		_, client, err := conn.ReadFrom(b)
		if err != nil {
			return err
		}
		_, _ = conn.WriteTo([]byte(s.identityLine(client)), client) // the client retries if this is lost
	}
}
