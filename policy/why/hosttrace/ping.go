package hosttrace

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	mathrand "math/rand/v2"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
)

const pingInterval = 250 * time.Millisecond

// ping is Ping with a random ID, so that conntrack sees a new connection.
func ping(ctx context.Context, to netip.Addr) error { return Ping(ctx, to, uint16(mathrand.Uint32())) }

// Ping sends echo requests from the calling thread's network namespace until one gets a reply or ctx ends.
func Ping(ctx context.Context, to netip.Addr, id uint16) error {
	token := make([]byte, 16)
	_, _ = rand.Read(token) // crypto/rand.Read never fails
	message := icmp.Message{Type: ipv4.ICMPTypeEcho, Body: &icmp.Echo{ID: int(id), Data: token}}
	network, replyType := "ip4:1", byte(ipv4.ICMPTypeEchoReply)
	if to.Is6() {
		network, message.Type, replyType = "ip6:58", ipv6.ICMPTypeEchoRequest, byte(ipv6.ICMPTypeEchoReply)
	}
	request, err := message.Marshal(nil)
	if err != nil {
		return err
	}
	conn, err := net.DialIP(network, nil, &net.IPAddr{IP: to.AsSlice()})
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	reply := make([]byte, 128)
	for ctx.Err() == nil {
		if _, err = conn.Write(request); err == nil {
			err = conn.SetReadDeadline(time.Now().Add(pingInterval))
		}
		for n := 0; err == nil; {
			if n, _, err = conn.ReadFrom(reply); err == nil && reply[0] == replyType && bytes.HasSuffix(reply[:n], token) {
				return nil
			}
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
	}
	return ctx.Err()
}
