//go:build kernel

package veth

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/containernetworking/plugins/pkg/ns"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/sockdiag"
)

func TestListenerIsFoundByPortProtocolAndBoundAddress(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", newSandbox(t), "10.1.0.2", "fd00::2")
	mustCreate(t, l, a)
	open := func(network, address string) {
		err := ns.WithNetNSPath(a.Netns, func(ns.NetNS) (err error) {
			var socket io.Closer
			if network == "udp" {
				socket, err = net.ListenPacket(network, address)
			} else {
				socket, err = net.Listen(network, address)
			}
			if err == nil {
				t.Cleanup(func() { _ = socket.Close() })
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	open("tcp", ":80")
	open("tcp4", "10.1.0.2:81")
	open("tcp4", "127.0.0.1:82")
	open("tcp6", "[fd00::2]:83")
	open("udp", ":53")
	for _, tt := range []struct {
		to       string
		protocol uint8
		want     bool
	}{
		{"10.1.0.2:80", unix.IPPROTO_TCP, true}, {"[fd00::2]:80", unix.IPPROTO_TCP, true},
		{"10.1.0.2:81", unix.IPPROTO_TCP, true}, {"[fd00::2]:81", unix.IPPROTO_TCP, false},
		{"10.1.0.2:82", unix.IPPROTO_TCP, false}, {"[fd00::2]:83", unix.IPPROTO_TCP, true}, {"10.1.0.2:83", unix.IPPROTO_TCP, false},
		{"10.1.0.2:53", unix.IPPROTO_UDP, true}, {"10.1.0.2:53", unix.IPPROTO_TCP, false}, {"10.1.0.2:80", unix.IPPROTO_UDP, false},
	} {
		if got, err := l.IsListening(a, tt.protocol, netip.MustParseAddrPort(tt.to)); err != nil || got != tt.want {
			t.Errorf("%s, protocol %d: %t, %v, want %t", tt.to, tt.protocol, got, err, tt.want)
		}
	}
	if got, err := l.IsListening(cni.Attachment{}, unix.IPPROTO_TCP, netip.MustParseAddrPort("10.1.0.2:80")); err != nil || got {
		t.Errorf("host namespace: got %t and error %v, want no listener", got, err)
	}
	a.Netns = "/nowhere"
	if _, err := l.IsListening(a, unix.IPPROTO_TCP, netip.MustParseAddrPort("10.1.0.2:80")); err == nil {
		t.Error("got no error for a missing sandbox")
	}
}

func TestListenerLookupFailsForSocketBoundToNodeInterface(t *testing.T) {
	l := setUpNode(t)
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(socket)
	if err := errors.Join(unix.BindToDevice(socket, "lo"), unix.Bind(socket, &unix.SockaddrInet4{Port: 9100})); err != nil {
		t.Fatal(err)
	}
	if got, err := l.IsListening(cni.Attachment{}, unix.IPPROTO_UDP, netip.MustParseAddrPort("192.0.2.1:9100")); got || err == nil {
		t.Errorf("got %t, %v; want an error", got, err)
	}
}

func TestListenerLookupAgreesWithRealClientsOfBothFamilies(t *testing.T) {
	l := setUpNode(t)
	a := newAttachment("a", newSandbox(t), "10.1.0.2", "fd00::2")
	mustCreate(t, l, a)
	for i, tt := range []struct {
		bind     string
		ipv6Only int
	}{{"0.0.0.0", 0}, {"::", 0}, {"::", 1}, {"::ffff:0.0.0.0", 0}, {"::ffff:10.1.0.2", 0}, {"::ffff:127.0.0.1", 0}, {"fd00::2", 0}} {
		for network, protocol := range map[string]uint8{"tcp": unix.IPPROTO_TCP, "udp": unix.IPPROTO_UDP} {
			bound := netip.AddrPortFrom(netip.MustParseAddr(tt.bind), uint16(80+i))
			err := ns.WithNetNSPath(a.Netns, func(ns.NetNS) error {
				server, err := openServer(protocol, bound, tt.ipv6Only)
				if err != nil {
					return err
				}
				defer unix.Close(server)
				sockets, _ := listListeners(a, protocol, bound.Port())
				if tt.ipv6Only == 1 && len(sockets) == 1 && sockets[0].Interface == sockdiag.UnknownInterface {
					t.Logf("NOT CHECKED here: an IPv6-only socket, because the kernel lacks %s_diag", network)
					return nil
				}
				for _, ip := range a.Addresses {
					to := netip.AddrPortFrom(ip, bound.Port())
					clientErr := reachServer(network, to, server)
					if got, err := l.IsListening(a, protocol, to); err != nil || got != (clientErr == nil) {
						t.Errorf("%s %+v: got %t, %v for %s, but a client got the error %v", network, tt, got, err, to, clientErr)
					}
				}
				got, err := l.ListenAddresses(a, protocol, bound.Port())
				if want := []netip.Addr{bound.Addr().Unmap()}; !slices.Equal(got, want) {
					t.Errorf("%s %+v: got the addresses %v, want %v", network, tt, got, want)
				}
				return err
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	}
}

// openServer uses system calls, because package net cannot bind to an IPv4-mapped address.
func openServer(protocol uint8, at netip.AddrPort, ipv6Only int) (fd int, err error) {
	kind := map[uint8]int{unix.IPPROTO_TCP: unix.SOCK_STREAM, unix.IPPROTO_UDP: unix.SOCK_DGRAM}[protocol] | unix.SOCK_CLOEXEC
	if at.Addr().Is4() {
		fd, err = unix.Socket(unix.AF_INET, kind, 0)
		err = errors.Join(err, unix.Bind(fd, &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())}))
	} else {
		fd, err = unix.Socket(unix.AF_INET6, kind, 0)
		err = errors.Join(err, unix.SetsockoptInt(fd, unix.SOL_IPV6, unix.IPV6_V6ONLY, ipv6Only))
		err = errors.Join(err, unix.Bind(fd, &unix.SockaddrInet6{Addr: at.Addr().As16(), Port: int(at.Port())}))
	}
	if protocol == unix.IPPROTO_TCP {
		err = errors.Join(err, unix.Listen(fd, 2))
	}
	return fd, err
}

// reachServer connects to a server in the same network namespace. For UDP, it waits until the server has a datagram or
// the client has an ICMP error.
func reachServer(network string, to netip.AddrPort, server int) error {
	const timeout = 20 * time.Second
	client, err := net.DialTimeout(network, to.String(), timeout)
	if err != nil {
		return err
	}
	defer client.Close()
	if network == "tcp" {
		return nil
	}
	_ = client.SetDeadline(time.Now().Add(timeout))
	for message := to.String(); ; time.Sleep(time.Millisecond) {
		if _, err := io.WriteString(client, message); err != nil {
			return err
		}
		received := make([]byte, 64)
		if n, _, err := unix.Recvfrom(server, received, unix.MSG_DONTWAIT); err == nil && string(received[:n]) == message {
			return nil
		}
	}
}
