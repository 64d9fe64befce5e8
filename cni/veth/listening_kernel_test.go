//go:build kernel

package veth

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"testing"

	"github.com/containernetworking/plugins/pkg/ns"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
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
		if got, err := l.Listening(a, tt.protocol, netip.MustParseAddrPort(tt.to)); err != nil || got != tt.want {
			t.Errorf("%s, protocol %d: %t, %v, want %t", tt.to, tt.protocol, got, err, tt.want)
		}
	}
	if got, err := l.Listening(cni.Attachment{}, unix.IPPROTO_TCP, netip.MustParseAddrPort("10.1.0.2:80")); err != nil || got {
		t.Errorf("host namespace: got %t and error %v, want no listener", got, err)
	}
	a.Netns = "/nowhere"
	if _, err := l.Listening(a, unix.IPPROTO_TCP, netip.MustParseAddrPort("10.1.0.2:80")); err == nil {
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
	if got, err := l.Listening(cni.Attachment{}, unix.IPPROTO_UDP, netip.MustParseAddrPort("192.0.2.1:9100")); got || err == nil {
		t.Errorf("got %t, %v; want an error", got, err)
	}
}
