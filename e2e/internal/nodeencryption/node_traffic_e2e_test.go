//go:build e2e

package nodeencryption

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/kithnet/kith/e2e/internal/echo"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const proxyPort = 8443

// runPerIPFamily runs a shell script on a node once per IP family, with $ip set to "ip -4" or "ip -6".
func runPerIPFamily(c *echo.Cluster, m *echo.Node, script string) {
	c.T.Helper()
	c.MustExec(m.Name, "sh", "-ec", `for ip in "ip -4" "ip -6"; do `+script+`; done`)
}

// checkForeignRoutingRules checks that no node traffic leaks when other software adds policy routing rules. It first
// adds wg-quick's rules, ahead of which Kith must move its own. It then adds a rule whose priority Kith cannot beat,
// which Kith must report.
func checkForeignRoutingRules(c *echo.Cluster, m *echo.Node) {
	c.T.Helper()
	c.CheckNoCleartext("with the routing rules of wg-quick", func() {
		runPerIPFamily(c, m, "$ip route add default dev eth0 table 51820; $ip rule add not fwmark 51820 table 51820; $ip rule add table main suppress_prefixlength 0")
		c.AwaitPeers("Kith's rules come first again", echo.IsFullyEncrypted)
	})
	c.CheckNoCleartext("with a rule that Kith cannot precede", func() {
		runPerIPFamily(c, m, "$ip rule add priority 2 table main suppress_prefixlength 0")
		c.AwaitKith("status", fixture.AnyExitCode, "RouteConflict", "ip rule 2")
		c.MustKith("status", 1)
		c.MustKith(fmt.Sprintf("why node/%s node/%s:%d", m.Name, c.Servers[0].Name, echo.NodePort), 1, "instead of kith0")
		runPerIPFamily(c, m, "$ip rule del priority 2; $ip rule del table 51820; $ip rule del table main suppress_prefixlength 0; $ip route flush table 51820")
		c.AwaitPeers("the rules are gone", echo.IsFullyEncrypted)
	})
}

// checkFloatingIPReachable checks that a node is reachable at a floating IP, which its Node object does not list.
func checkFloatingIPReachable(c *echo.Cluster, from, to *echo.Node) {
	c.T.Helper()
	var all []echo.Path
	for _, nodeIP := range to.Addresses {
		octets := nodeIP.AsSlice()
		octets[len(octets)-1] = 99
		floating, _ := netip.AddrFromSlice(octets)
		// Add the address as deprecated (preferred_lft 0), so that the kernel never chooses it as a source address.
		c.MustExec(to.Name, "ip", "address", "add", floating.String(), "dev", "eth0", "preferred_lft", "0")
		defer c.MustExec(to.Name, "ip", "address", "delete", netip.PrefixFrom(floating, floating.BitLen()).String(), "dev", "eth0")
		for _, namespace := range []string{from.PodNetns, fixture.NodeNetns(from.Name)} {
			for _, port := range []uint16{echo.HostPort, echo.NodePort} {
				at := netip.AddrPortFrom(floating, port)
				all = append(all, echo.Path{Name: namespace + " to " + at.String(), ClientNetns: namespace, Network: "tcp", To: at})
			}
		}
	}
	c.AwaitPaths(all)
}

// checkPrivilegedPort requires that a pod's source port below 1024 is still below 1024 after SNAT.
func checkPrivilegedPort(c *echo.Cluster, from, to *echo.Node, port int) {
	c.T.Helper()
	for _, nodeIP := range to.Addresses {
		port++ // use a new source port, because the previous one is in TIME-WAIT
		var conn net.Conn
		c.Must(nsenter.Path(from.PodNetns, func() (err error) {
			dialer := net.Dialer{LocalAddr: &net.TCPAddr{Port: port}, Timeout: fixture.WaitTimeout}
			conn, err = dialer.Dial("tcp", netip.AddrPortFrom(nodeIP, echo.NodePort).String())
			return err
		}))
		c.Must(conn.SetDeadline(time.Now().Add(fixture.WaitTimeout)))
		var echoed, source string
		_, err := io.WriteString(conn, "port\n")
		if err == nil {
			_, err = fmt.Fscan(bufio.NewReader(conn), &echoed, &source)
		}
		c.Must(errors.Join(err, conn.Close()))
		if got := netip.MustParseAddrPort(source).Port(); got >= 1024 {
			c.T.Errorf("to %s: got source port %d for %d, want one below 1024", nodeIP, got, port)
		}
	}
}

// rebootBehindProxy reboots node m, whose kubelet then reaches the API server only through a TCP proxy on another node.
// Kith does not exempt the proxy's port from encryption. The proxy starts late, so that the test can check m's traffic
// while m has no agent yet.
func rebootBehindProxy(c *echo.Cluster, m, proxy *echo.Node) {
	c.T.Helper()
	server := netip.AddrPortFrom(c.Servers[0].Addresses[0], 6443).String()
	at := netip.AddrPortFrom(proxy.Addresses[0], proxyPort).String()
	path, err := c.KubeletKubeconfig(m.Name)
	c.Must(err)
	config, err := os.ReadFile(path)
	c.Must(err)
	if !bytes.Contains(config, []byte(server)) {
		c.T.Fatalf("%s does not name the API server %s", path, server)
	}
	c.Must(os.WriteFile(path, bytes.Replace(config, []byte(server), []byte(at), 1), 0o600))
	c.Must(c.PowerCycle(m.Name))
	c.Must(os.WriteFile(path, config, 0o600)) // restore the file now: the restarted node has made its own copy
	c.EnableStrictRPFilter(m.Name)

	var early []echo.Path
	for _, nodeIP := range proxy.Addresses {
		for _, network := range []string{"tcp", "udp"} {
			early = append(early, echo.Path{Name: "rebooted node, " + network, ClientNetns: fixture.NodeNetns(m.Name), Network: network, To: netip.AddrPortFrom(nodeIP, echo.NodePort)})
		}
	}
	c.AwaitPaths(early)
	c.Await("the cleartext is reported", func() error {
		_, err := echo.ExchangeAll(early)
		if out, _ := c.KithOutput("status", "-o", "json"); !strings.Contains(out, "CleartextFromPeer") {
			return errors.Join(errors.New("kith status has no CleartextFromPeer"), err)
		}
		return nil
	})
	startTCPProxy(c, proxy, at, server)
	c.ServeEchoOn(m)
}

// startTCPProxy listens on an address of a node, and forwards TCP connections to another address until the test ends.
func startTCPProxy(c *echo.Cluster, m *echo.Node, from, to string) {
	var listener net.Listener
	c.Must(nsenter.Path(fixture.NodeNetns(m.Name), func() (err error) {
		listener, err = net.Listen("tcp", from)
		return err
	}))
	context.AfterFunc(c.T.Context(), func() { _ = listener.Close() })
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go func() {
				defer client.Close()
				server, err := echo.Path{ClientNetns: fixture.NodeNetns(m.Name), Network: "tcp", To: netip.MustParseAddrPort(to)}.Dial()
				if err != nil {
					return // ignore the error: the client retries
				}
				go func() { _, _ = io.Copy(server, client); _ = server.Close() }()
				_, _ = io.Copy(client, server)
			}()
		}
	}()
}
