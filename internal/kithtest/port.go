package kithtest

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"syscall"
	"testing"
)

// These ports are below Linux's ephemeral range and Kubernetes' NodePort range.
const firstPort, portCount = 20000, 10000

// ReservePort returns a loopback address whose port is free for both TCP and UDP. No other test gets the port until
// this test ends, even if this test closes and rebinds it. Binding port 0 cannot provide that: the kernel checks only
// one protocol, and may reuse the port as soon as it is closed.
func ReservePort(t testing.TB) netip.AddrPort {
	t.Helper()
	at, lock, err := reservePort()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = lock.Close() })
	return at
}

// RunWithPort reserves a port like ReservePort, stores it in port, and runs a package's tests. It is for the TestMain
// of a package whose tests bind the same port on several loopback addresses.
func RunWithPort(m *testing.M, port *uint16) {
	at, lock, err := reservePort()
	if err != nil {
		panic(err)
	}
	defer func() { _ = lock.Close() }()
	*port = at.Port()
	m.Run()
}

// reservePort returns a free port, which stays reserved until lock is closed.
func reservePort() (at netip.AddrPort, lock net.Listener, err error) {
	for start, i := rand.IntN(portCount), 0; i < portCount; i++ {
		at = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), uint16(firstPort+(start+i)%portCount))
		// An abstract Unix socket serves as a lock among all processes in the network namespace, and leaves no file
		// behind.
		if lock, err = net.Listen("unix", fmt.Sprint("@kith-test-port-", at.Port())); err != nil {
			continue
		}
		if err = tryBind(at); err == nil {
			return at, lock, nil
		}
		_ = lock.Close()
	}
	return netip.AddrPort{}, nil, fmt.Errorf("reserve a port: %w", err)
}

func tryBind(at netip.AddrPort) error {
	// Block forks: a child process of another test would keep the sockets open until it calls exec.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	stream, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
	if err != nil {
		return err
	}
	defer func() { _ = stream.Close() }()
	datagram, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
	if err != nil {
		return err
	}
	return datagram.Close()
}
