// Package marker is the part of package cleartext that runs in pods, as subcommands of the flows program. Its clients
// and servers exchange messages that a capture can find. Every line of a message starts with Text and names the path,
// so that each fragment or segment identifies its sender.
package marker

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"time"
)

const (
	// Text starts each line of a message. The path's name follows, and then RequestSuffix or ReplySuffix.
	Text                       = "kith-payload-marker "
	RequestSuffix, ReplySuffix = ": query", ": reply" // of equal length, so that a reply is as large as its request

	maxMessageSize = 8 << 10
)

// Path is one kind of request.
type Path struct {
	Name    string
	Network string // "tcp" or "udp"
	To      netip.AddrPort
	Size    int // the request's length in bytes, at least that of one line
}

// Result is the outcome of one request.
type Result struct {
	Source netip.Addr // the client's IP as the server saw it; the zero value if no reply arrived
	Error  string
}

// Serve answers requests over TCP and UDP on the wildcard address, and returns after the first error.
func Serve(ports []string) error {
	failed := make(chan error)
	for _, port := range ports {
		go func() { failed <- serveTCP(":" + port) }()
		go func() { failed <- serveUDP(":" + port) }()
	}
	return <-failed
}

func serveTCP(address string) error {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	for {
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		go func() {
			defer conn.Close()
			if request, err := io.ReadAll(conn); err == nil {
				_, _ = conn.Write(reply(request, conn.RemoteAddr())) // the client reports a lost reply
			}
		}()
	}
}

func serveUDP(address string) error {
	conn, err := net.ListenPacket("udp", address)
	if err != nil {
		return err
	}
	for buffer := make([]byte, maxMessageSize); ; {
		n, client, err := conn.ReadFrom(buffer)
		if err != nil {
			return err
		}
		_, _ = conn.WriteTo(reply(buffer[:n], client), client) // the client reports a lost reply
	}
}

// reply returns a line with the client's address, followed by the request's lines as replies.
func reply(request []byte, client net.Addr) []byte {
	return fmt.Appendf(nil, "%s\n%s", client, bytes.ReplaceAll(request, []byte(RequestSuffix), []byte(ReplySuffix)))
}

func (p Path) request() []byte {
	line := Text + p.Name + RequestSuffix + "\n"
	lines := strings.Repeat(line, max(1, p.Size/len(line)))
	return []byte(strings.Repeat("\n", max(0, p.Size-len(lines))) + lines)
}

// exchange sends one request on a new socket, and returns the source IP that the server saw.
func (p Path) exchange(timeout time.Duration) (netip.Addr, error) {
	conn, err := net.DialTimeout(p.Network, p.To.String(), timeout)
	if err != nil {
		return netip.Addr{}, err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return netip.Addr{}, err
	}
	request := p.request()
	if _, err := conn.Write(request); err != nil {
		return netip.Addr{}, err
	}
	got, err := readReply(conn)
	if err != nil {
		return netip.Addr{}, err
	}
	firstLine, _, _ := bytes.Cut(got, []byte("\n"))
	source, err := netip.ParseAddrPort(string(firstLine))
	if err != nil || !bytes.Equal(got, reply(request, net.UDPAddrFromAddrPort(source))) {
		return netip.Addr{}, errors.New("the reply is incomplete")
	}
	return source.Addr(), nil
}

func readReply(conn net.Conn) ([]byte, error) {
	if stream, ok := conn.(*net.TCPConn); ok {
		if err := stream.CloseWrite(); err != nil {
			return nil, err
		}
		return io.ReadAll(stream)
	}
	buffer := make([]byte, maxMessageSize)
	n, err := conn.Read(buffer)
	return buffer[:n], err
}
