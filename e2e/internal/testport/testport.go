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

// Reserve returns a loopback address whose port is free for both TCP and UDP, and stays reserved until the test ends,
// however often the test binds and closes it. Binding port 0 guarantees neither: the kernel checks only one protocol,
// and may give the port to any other socket once it is closed.
func Reserve(t testing.TB) netip.AddrPort {
	t.Helper()
	var err error
	for start, i := rand.IntN(portCount), 0; i < portCount; i++ {
		addr := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), uint16(firstPort+(start+i)%portCount))
		// Lock the port by binding an abstract Unix socket named after it. The lock is visible to all processes in the
		// network namespace, and leaves no file behind.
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
	// Block forks while the trial sockets are open. A child process forked by another test would inherit them, and keep
	// the port bound until its exec.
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
