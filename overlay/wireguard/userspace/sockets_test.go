package userspace

import (
	"context"
	"log/slog"
	"net"
	"testing"

	"golang.org/x/sys/unix"
)

// TestRunMakesUDPSocketsIgnorePathMTU checks that Run sets IP_PMTUDISC_PROBE on the process's UDP sockets.
func TestRunMakesUDPSocketsIgnorePathMTU(t *testing.T) {
	for _, network := range []string{"udp4", "udp6"} {
		conn, err := net.ListenPacket(network, ":0")
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		// Run makes one pass over the sockets even if ctx is already canceled.
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		Run(ctx, nil, slog.New(slog.DiscardHandler))
		level, option, want := unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE
		if network == "udp6" {
			level, option, want = unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_PROBE
		}
		raw, err := conn.(*net.UDPConn).SyscallConn()
		if err != nil {
			t.Fatal(err)
		}
		if err := raw.Control(func(fd uintptr) {
			if got, err := unix.GetsockoptInt(int(fd), level, option); err != nil || got != want {
				t.Errorf("%s: got MTU discovery mode %d, want %d (%v)", network, got, want, err)
			}
		}); err != nil {
			t.Fatal(err)
		}
	}
}
