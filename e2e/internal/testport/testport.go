// Package testport reserves loopback ports for tests. It mirrors kithtest.ReservePort, which this module cannot import.
package testport

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"syscall"
	"testing"
)

// The reserved port range is below Linux's ephemeral range and Kubernetes' NodePort range.
const firstPort, portCount = 20000, 10000

// Reserve returns a loopback address whose port is free for TCP and UDP, and stays free until the test ends, however
// often the test binds and closes it. A port from binding port 0 has neither property: the kernel picks it for one
// protocol, and gives it to any other socket after it is closed.
func Reserve(t testing.TB) netip.AddrPort {
	t.Helper()
	var err error
	for start, i := rand.IntN(portCount), 0; i < portCount; i++ {
		addr := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), uint16(firstPort+(start+i)%portCount))
		// An abstract socket is a lock among all processes of the network namespace, and leaves no file behind.
		var lock net.Listener
		if lock, err = net.Listen("unix", fmt.Sprint("@kith-test-port-", addr.Port())); err != nil {
			continue
		}
		if err = tryBind(addr); err == nil {
			t.Cleanup(func() { _ = lock.Close() })
			return addr
		}
		_ = lock.Close()
	}
	t.Fatalf("reserve a port: %v", err)
	return netip.AddrPort{}
}

func tryBind(addr netip.AddrPort) error {
	// Block forks, because a child process started by another test would keep the sockets open until its exec.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	stream, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(addr))
	if err != nil {
		return err
	}
	defer func() { _ = stream.Close() }()
	datagram, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(addr))
	if err != nil {
		return err
	}
	return datagram.Close()
}
