// Package reach tests connectivity between pods by probing many connections concurrently.
//
// This process opens the sockets itself inside the pods' network namespaces (see package window), so no program has to
// run in a pod. The package reports which connections got no response. The caller decides which ones should have.
package reach

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/kithnet/kith/e2e/sctp"
	"github.com/kithnet/kith/e2e/window"
)

// firstAttemptTimeout is the timeout of the first connection attempt. It doubles with each retry.
const firstAttemptTimeout = 250 * time.Millisecond

// Port is a port on which pods listen. Protocol is "TCP", "UDP" or "SCTP".
type Port struct {
	Number   uint16
	Protocol string
}

func (p Port) String() string { return fmt.Sprintf("%d/%s", p.Number, p.Protocol) }

// Pod is a pod's network namespace and name.
type Pod struct {
	*window.Endpoint
	Name string
}

// FormatPath formats a connection in the same way as the results of [Unreachable].
func FormatPath(from, to string, at Port) string { return fmt.Sprintf("%s → %s %s", from, to, at) }

// Path is a connection to test, from one pod to a port of another.
type Path struct {
	From, To Pod
	Port     Port
}

func (w Path) String() string { return FormatPath(w.From.Name, w.To.Name, w.Port) }

// AllPaths returns a Path for each port and each ordered pair of different pods.
func AllPaths(pods []Pod, ports []Port) (all []Path) {
	for _, from := range pods {
		for _, to := range pods {
			for _, at := range ports {
				if from.Endpoint != to.Endpoint {
					all = append(all, Path{from, to, at})
				}
			}
		}
	}
	return all
}

// Serve starts servers on the given ports in a pod. They run until ctx is done.
func Serve(ctx context.Context, pod *window.Endpoint, ports []Port) error {
	return pod.InNetns(func() error {
		var sctpPorts []uint16
		for _, p := range ports {
			address := ":" + strconv.Itoa(int(p.Number))
			switch p.Protocol {
			case "TCP":
				l, err := net.Listen("tcp", address)
				if err != nil {
					return err
				}
				context.AfterFunc(ctx, func() { _ = l.Close() })
				go acceptAndDiscard(l)
			case "UDP":
				c, err := net.ListenPacket("udp", address)
				if err != nil {
					return err
				}
				context.AfterFunc(ctx, func() { _ = c.Close() })
				go echoDatagrams(c)
			default:
				sctpPorts = append(sctpPorts, p.Number)
			}
		}
		if len(sctpPorts) == 0 {
			return nil
		}
		c, err := net.ListenPacket(rawSCTPNetwork(pod.Address), "")
		if err == nil {
			context.AfterFunc(ctx, func() { _ = c.Close() })
			go func() { _ = sctp.Serve(c, sctpPorts...) }()
		}
		return err
	})
}

func acceptAndDiscard(l net.Listener) {
	for {
		c, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err == nil {
			go func() {
				_, _ = io.Copy(io.Discard, c)
				_ = c.Close()
			}()
		}
	}
}

func echoDatagrams(c net.PacketConn) {
	buf := make([]byte, 512)
	for {
		n, from, err := c.ReadFrom(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err == nil {
			_, _ = c.WriteTo(buf[:n], from)
		}
	}
}

// Unreachable tries all connections concurrently, retrying each for up to timeout. It returns the sorted names
// of the connections that never got a response.
func Unreachable(paths []Path, timeout time.Duration) (all []string) {
	var mu sync.Mutex
	var probes sync.WaitGroup
	end := time.Now().Add(timeout)
	for _, w := range paths {
		probes.Go(func() {
			if !probeWithRetries(w.From.Endpoint, netip.AddrPortFrom(w.To.Address, w.Port.Number), w.Port.Protocol, end) {
				mu.Lock()
				defer mu.Unlock()
				all = append(all, w.String())
			}
		})
	}
	probes.Wait()
	slices.Sort(all)
	return all
}

// IsReachable makes a single connection attempt, and reports whether it got a response in time.
func IsReachable(w Path, timeout time.Duration) bool {
	return probeOnce(w.From.Endpoint, netip.AddrPortFrom(w.To.Address, w.Port.Number), w.Port.Protocol, time.Now().Add(timeout))
}

func probeWithRetries(from *window.Endpoint, to netip.AddrPort, protocol string, end time.Time) bool {
	for limit := firstAttemptTimeout; ; limit *= 2 {
		now := time.Now()
		if !now.Before(end) {
			return false
		}
		until := now.Add(limit)
		if end.Before(until) {
			until = end
		}
		if probeOnce(from, to, protocol, until) {
			return true
		}
	}
}

// dnsQuery is the payload of UDP probes. It is a valid DNS query, so that a DNS server responds as well as an echo
// server.
const dnsQuery = "\x12\x34\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00" + "\x0akubernetes\x07default\x03svc\x07cluster\x05local\x00\x00\x01\x00\x01"

// probeOnce makes one connection attempt from a new source port, and reports whether it got a response by the deadline.
func probeOnce(from *window.Endpoint, to netip.AddrPort, protocol string, deadline time.Time) bool {
	var conn net.Conn
	err := from.InNetns(func() (err error) {
		dialer := net.Dialer{Deadline: deadline}
		switch protocol {
		case "TCP":
			conn, err = dialer.Dial("tcp", to.String())
		case "UDP":
			conn, err = dialer.Dial("udp", to.String())
		default:
			conn, err = net.DialIP(rawSCTPNetwork(to.Addr()), nil, &net.IPAddr{IP: to.Addr().AsSlice()})
		}
		return err
	})
	if err != nil {
		return false
	}
	defer func() { _ = conn.Close() }()
	switch c := conn.(type) {
	case *net.TCPConn:
		_ = c.SetLinger(0) // close with a TCP reset, so that no socket stays in TIME_WAIT
		return true
	case *net.IPConn:
		return sctp.Connect(c, uint16(20000+rand.IntN(40000)), to.Port(), deadline)
	}
	_ = conn.SetDeadline(deadline)
	if _, err := conn.Write([]byte(dnsQuery)); err != nil {
		return false
	}
	_, err = conn.Read(make([]byte, 512))
	return err == nil
}

// rawSCTPNetwork returns package net's network name for a raw SCTP socket in the family of a.
func rawSCTPNetwork(a netip.Addr) string {
	if a.Is4() {
		return "ip4:132"
	}
	return "ip6:132"
}
