//go:build kernel

package sockdiag

import (
	"errors"
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/kithtest"
)

func TestListReturnsSelectedSocketsUpToLimit(t *testing.T) {
	const sockets, firstPort = 500, 2000 // the dump has several parts
	kithtest.Inside(t, kithtest.NewNamespace(t), func() {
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
