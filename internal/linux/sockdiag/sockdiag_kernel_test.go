//go:build kernel

package sockdiag

import (
	"errors"
	"fmt"
	"net"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testsyscall"
)

func TestListReturnsSelectedSocketsUpToLimit(t *testing.T) {
	const sockets, firstPort = 500, 2000 // the dump has several parts
	kithtest.InNamespace(t, kithtest.NewNamespace(t), func() {
		for i := range sockets {
			conn, err := net.ListenUDP("udp4", &net.UDPAddr{Port: firstPort + i})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { conn.Close() })
		}
		listening := Listening(unix.IPPROTO_UDP)
		for q, want := range map[Query]int{
			{States: listening}:                       sockets,
			{States: listening, Limit: 100}:           100,
			{States: listening, LocalPort: firstPort}: 1,
			{States: Established}:                     0,
		} {
			q.Family, q.Protocol = unix.AF_INET, unix.IPPROTO_UDP
			if got, err := List(q); len(got) != want || err != nil {
				t.Errorf("%+v: got %d sockets (%v), want %d", q, len(got), err, want)
			}
		}
		if _, err := List(Query{Family: unix.AF_INET, Protocol: unix.IPPROTO_GRE}); !errors.Is(err, unix.ENOENT) {
			t.Errorf("protocol without a diag module: got %v, want ENOENT", err)
		}
	})
}

func TestListFindsSocketsWithoutDiagModules(t *testing.T) {
	ns := kithtest.NewNamespace(t)
	keepOpen := func(socket interface{ Close() error }, err error) {
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { socket.Close() })
	}
	kithtest.InNamespace(t, ns, func() {
		if err := netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}); err != nil {
			t.Fatal(err)
		}
		keepOpen(net.ListenPacket("udp4", "127.0.0.2:53"))
		keepOpen(net.ListenPacket("udp4", ":54"))
		keepOpen(net.ListenPacket("udp6", "[::1]:55"))
		keepOpen(net.Listen("tcp4", ":80"))
		keepOpen(net.Listen("tcp6", "[::]:81"))
		keepOpen((&net.Dialer{LocalAddr: &net.TCPAddr{Port: 4000}}).Dial("tcp4", "127.0.0.1:80"))
	})
	check := func() {
		for want, q := range map[string]Query{
			"127.0.0.2:53 0.0.0.0:0":      {Family: unix.AF_INET, Protocol: unix.IPPROTO_UDP, States: closed, LocalPort: 53},
			"[::1]:55 [::]:0":             {Family: unix.AF_INET6, Protocol: unix.IPPROTO_UDP, States: closed},
			"0.0.0.0:80 0.0.0.0:0":        {Family: unix.AF_INET, Protocol: unix.IPPROTO_TCP, States: listen},
			"[::]:81 [::]:0":              {Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP, States: listen | Established},
			"127.0.0.1:4000 127.0.0.1:80": {Family: unix.AF_INET, Protocol: unix.IPPROTO_TCP, States: Established, LocalPort: 4000},
		} {
			if got, err := List(q); err != nil || len(got) != 1 || fmt.Sprint(got[0].Local, got[0].Remote) != want {
				t.Errorf("%+v: got %v (%v), want %s", q, got, err, want)
			}
		}
	}
	kithtest.InNamespace(t, ns, check)
	for call, errno := range map[uint32]unix.Errno{unix.SYS_SOCKET: unix.EPROTONOSUPPORT, unix.SYS_RECVFROM: unix.ENOENT} {
		testsyscall.With(t, testsyscall.Results{call: errno}, func() { kithtest.InNamespace(t, ns, check) })
	}
}
