//go:build e2e

package firewall

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

type testCluster struct {
	*fixture.Cluster
	// unlistedIPs are further addresses of the external host, one per IP family. No management.from list contains them.
	unlistedIPs []netip.Addr
}

// withExternalOperator installs Kith and adds the unlisted IPs. From then on, the CLI runs on the external host and
// confirms every prompt.
func withExternalOperator(base *fixture.Cluster) *testCluster {
	c := &testCluster{Cluster: base}
	c.CLI.Outside, c.CLI.Stdin = true, "y\n"
	c.Must(c.InstallKith(c.T.Context(), "policy: {reopenManagementAfter: 40s}"))
	c.unlistedIPs = c.SpareAddresses(0)
	for _, a := range c.unlistedIPs {
		c.onOutside(fmt.Sprintf("ip address add %s dev eth0 nodad preferred_lft 0", a))
	}
	c.MustKith("status --wait", 0)
	return c
}

func (c *testCluster) onOutside(script string) {
	c.T.Helper()
	_, err := c.OutsideRun(c.T.Context(), "sh", "-ec", script)
	c.Must(err)
}

func (c *testCluster) nodePort(i int, port uint16) netip.AddrPort {
	return netip.AddrPortFrom(c.Members[i].Addresses[0], port)
}

const webRule = "ingress: [{ports: [{port: 80}, {port: 443}]}]"

// firewallFile writes a NodeFirewall for all nodes, and returns its path.
func (c *testCluster) firewallFile(name, spec string) string {
	file := filepath.Join(c.T.TempDir(), "firewall.yaml")
	c.Must(os.WriteFile(file, fmt.Appendf(nil, "apiVersion: kith.network/v1alpha1\nkind: NodeFirewall\nmetadata: {name: %s}\nmatchAll: [ports]\nspec: {nodeSelector: {}, %s}\n", name, spec), 0o644))
	return file
}

// restrictedSpec limits the management ports to the operator, and to this machine for the harness.
func (c *testCluster) restrictedSpec() string {
	cidrs := []string{netip.PrefixFrom(c.MachineAddresses()[0], 32).String()}
	for _, a := range c.OutsideAddresses() {
		cidrs = append(cidrs, netip.PrefixFrom(a, a.BitLen()).String())
	}
	return webRule + `, management: {from: ["` + strings.Join(cidrs, `", "`) + `"]}`
}

// awaitReasons waits until the conditions of an object's current generation have the given reasons.
func (c *testCluster) awaitReasons(name, want string) {
	c.T.Helper()
	c.Await(name+" is "+want, func() error {
		got, err := c.Kubectl(c.T.Context(), "get", "nodefirewall", name, "--request-timeout=10s", "-o",
			"jsonpath={.metadata.generation}|{.status.conditions[0].observedGeneration}|{.status.conditions[*].reason}|{.status.conditions[*].message}")
		if parts := strings.Split(got, "|"); err != nil || parts[0] != parts[1] || parts[2] != want {
			return errors.Join(fmt.Errorf("got %s", got), err)
		}
		return nil
	})
}

// serve echoes on TCP and UDP ports in a network namespace, until the test ends.
func (c *testCluster) serve(netns string, ports ...int) {
	ctx := c.T.Context()
	c.Must(nsenter.Path(netns, func() error {
		for _, port := range ports {
			streams, tcpErr := (&net.ListenConfig{KeepAlive: -1}).Listen(ctx, "tcp", fmt.Sprint(":", port))
			datagrams, udpErr := net.ListenPacket("udp", fmt.Sprint(":", port))
			if err := errors.Join(tcpErr, udpErr); err != nil {
				return err
			}
			context.AfterFunc(ctx, func() { streams.Close(); datagrams.Close() })
			go func() {
				for conn, err := streams.Accept(); err == nil; conn, err = streams.Accept() {
					context.AfterFunc(ctx, func() { conn.Close() })
					go func() { io.Copy(conn, conn); conn.Close() }()
				}
			}()
			go func() {
				b := make([]byte, 64)
				for n, from, err := datagrams.ReadFrom(b); err == nil; n, from, err = datagrams.ReadFrom(b) {
					datagrams.WriteTo(b[:n], from)
				}
			}()
		}
		return nil
	}))
}

func (c *testCluster) unlistedIP(to netip.Addr) netip.Addr { return c.unlistedIPs[to.BitLen()/128] }

// dial connects from an unlisted IP.
func (c *testCluster) dial(protocol string, to netip.AddrPort) (conn net.Conn, err error) {
	d := net.Dialer{Timeout: 2 * time.Second, LocalAddr: &net.TCPAddr{IP: c.unlistedIP(to.Addr()).AsSlice()}}
	if protocol == "udp" {
		d.LocalAddr = &net.UDPAddr{IP: c.unlistedIP(to.Addr()).AsSlice()}
	}
	err = nsenter.Path(c.OutsideNetns(), func() error { conn, err = d.Dial(protocol, to.String()); return err })
	return conn, err
}

func echoes(conn net.Conn, timeout time.Duration) bool {
	conn.SetDeadline(time.Now().Add(timeout))
	conn.Write([]byte{1})
	_, err := conn.Read(make([]byte, 1))
	return err == nil
}

func (c *testCluster) checkPort(protocol string, to netip.AddrPort, wantOpen bool) error {
	conn, err := c.dial(protocol, to)
	if err == nil {
		defer conn.Close()
	}
	if open := err == nil && (protocol == "tcp" || echoes(conn, 2*time.Second)); open != wantOpen {
		return fmt.Errorf("%s %s: got open %t (%v), want %t", protocol, to, open, err, wantOpen)
	}
	return nil
}

func (c *testCluster) awaitPort(to netip.AddrPort, wantOpen bool) {
	c.T.Helper()
	c.Await(fmt.Sprintf("%s is open: %t", to, wantOpen), func() error { return c.checkPort("tcp", to, wantOpen) })
}

// scan sends a SYN from an unlisted IP to every TCP port, and returns those that respond, even with a reset.
func (c *testCluster) scan(to netip.Addr) (responding []int) {
	sockaddr := func(a netip.Addr, port int) unix.Sockaddr {
		if a.Is4() {
			return &unix.SockaddrInet4{Addr: a.As4(), Port: port}
		}
		return &unix.SockaddrInet6{Addr: a.As16(), Port: port}
	}
	const batch = 3855 // divides 65535
	c.Must(nsenter.Path(c.OutsideNetns(), func() error {
		for first := 1; first < 65535; first += batch {
			sockets := make([]unix.PollFd, batch)
			for i := range sockets {
				fd, err := unix.Socket([]int{unix.AF_INET, unix.AF_INET6}[to.BitLen()/128], unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
				if err = errors.Join(err, unix.Bind(fd, sockaddr(c.unlistedIP(to), 0))); err != nil {
					return err
				}
				unix.Connect(fd, sockaddr(to, first+i))
				sockets[i] = unix.PollFd{Fd: int32(fd), Events: unix.POLLOUT}
			}
			time.Sleep(100 * time.Millisecond)
			for _, err := unix.Poll(sockets, 0); err == unix.EINTR; _, err = unix.Poll(sockets, 0) {
			}
			for i, s := range sockets {
				if unix.Close(int(s.Fd)); s.Revents != 0 {
					responding = append(responding, first+i)
				}
			}
		}
		return nil
	}))
	return responding
}

func (c *testCluster) requireScan(to netip.Addr, want ...int) {
	c.T.Helper()
	if got := c.scan(to); !slices.Equal(got, want) {
		c.T.Fatalf("scan of %s: got %d responding ports %v, want %v", to, len(got), got[:min(len(got), 20)], want)
	}
}

// checkConnects tests a TCP connection from a network namespace. If source is invalid, the kernel chooses one.
func checkConnects(netns string, source netip.Addr, to netip.AddrPort, want bool) error {
	d := net.Dialer{Timeout: 2 * time.Second, LocalAddr: &net.TCPAddr{IP: source.AsSlice()}}
	err := nsenter.Path(netns, func() error {
		conn, err := d.Dial("tcp", to.String())
		if err == nil {
			conn.Close()
		}
		return err
	})
	if (err == nil) != want {
		return fmt.Errorf("%s to %s: got %v, want connected: %t", source, to, err, want)
	}
	return nil
}
