//go:build e2e

package sites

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
	"os/exec"
	"strings"
	"time"

	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const proxyPort = 8443

// runPerIPFamily runs a shell script on a node once per IP family, with $ip set to "ip -4" or "ip -6".
func (c *testCluster) runPerIPFamily(m *testNode, script string) {
	c.T.Helper()
	c.MustExec(m.Name, "sh", "-ec", `for ip in "ip -4" "ip -6"; do `+script+`; done`)
}

// checkForeignRoutingRules checks that no node traffic leaks when other software adds policy routing rules. It first
// adds wg-quick's rules, ahead of which Kith must move its own. It then adds a rule whose priority Kith cannot beat,
// which Kith must report.
func (c *testCluster) checkForeignRoutingRules(m *testNode) {
	c.T.Helper()
	c.checkNoCleartext("with the routing rules of wg-quick", func() {
		c.runPerIPFamily(m, "$ip route add default dev eth0 table 51820; $ip rule add not fwmark 51820 table 51820; $ip rule add table main suppress_prefixlength 0")
		c.awaitPeers("Kith's rules come first again", isFullyEncrypted)
	})
	c.checkNoCleartext("with a rule that Kith cannot precede", func() {
		c.runPerIPFamily(m, "$ip rule add priority 2 table main suppress_prefixlength 0")
		c.awaitOutput("status", "RouteConflict", "ip rule 2")
		if _, err := c.runKith("status"); exitCode(err) != 1 {
			c.T.Errorf("kith status: got %v, want exit code 1", err)
		}
		out, err := c.runKith("why", "node/"+m.Name, fmt.Sprintf("node/%s:%d", c.members[0].Name, nodePort))
		if exitCode(err) != 1 || !strings.Contains(out, "instead of kith0") {
			c.T.Errorf("kith why: got %v and\n%s\nwant exit code 1 and the route", err, out)
		}
		c.runPerIPFamily(m, "$ip rule del priority 2; $ip rule del table 51820; $ip rule del table main suppress_prefixlength 0; $ip route flush table 51820")
		c.awaitPeers("the rules are gone", isFullyEncrypted)
	})
}

func exitCode(err error) int {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return exit.ExitCode()
	}
	return 0
}

// checkFloatingIPReachable checks that a node is reachable at a floating IP, which its Node object does not list.
func (c *testCluster) checkFloatingIPReachable(from, to *testNode) {
	c.T.Helper()
	var all []connPath
	for _, nodeIP := range to.Addresses {
		octets := nodeIP.AsSlice()
		octets[len(octets)-1] = 99
		floating, _ := netip.AddrFromSlice(octets)
		// Add the address as deprecated (preferred_lft 0), so that the kernel never chooses it as a source address.
		c.MustExec(to.Name, "ip", "address", "add", floating.String(), "dev", "eth0", "preferred_lft", "0")
		defer c.MustExec(to.Name, "ip", "address", "delete", netip.PrefixFrom(floating, floating.BitLen()).String(), "dev", "eth0")
		for _, namespace := range []string{from.podNetns, nodeNetns(from.Name)} {
			for _, port := range []uint16{hostPort, nodePort} {
				at := netip.AddrPortFrom(floating, port)
				all = append(all, connPath{name: namespace + " to " + at.String(), clientNetns: namespace, network: "tcp", to: at})
			}
		}
	}
	c.awaitPaths(all)
}

// checkPrivilegedPort requires that a pod's source port below 1024 is still below 1024 after SNAT.
func (c *testCluster) checkPrivilegedPort(from, to *testNode, port int) {
	c.T.Helper()
	for _, nodeIP := range to.Addresses {
		port++ // use a new source port, because the previous one is in TIME-WAIT
		var conn net.Conn
		c.Must(nsenter.Path(from.podNetns, func() (err error) {
			dialer := net.Dialer{LocalAddr: &net.TCPAddr{Port: port}, Timeout: waitTimeout}
			conn, err = dialer.Dial("tcp", netip.AddrPortFrom(nodeIP, nodePort).String())
			return err
		}))
		c.Must(conn.SetDeadline(time.Now().Add(waitTimeout)))
		var echo, source string
		_, err := io.WriteString(conn, "port\n")
		if err == nil {
			_, err = fmt.Fscan(bufio.NewReader(conn), &echo, &source)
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
func (c *testCluster) rebootBehindProxy(m, proxy *testNode) {
	c.T.Helper()
	server := netip.AddrPortFrom(c.members[0].Addresses[0], 6443).String()
	at := netip.AddrPortFrom(proxy.Addresses[0], proxyPort).String()
	path, err := c.KubeletConfig(m.Name)
	c.Must(err)
	config, err := os.ReadFile(path)
	c.Must(err)
	if !bytes.Contains(config, []byte(server)) {
		c.T.Fatalf("%s does not name the API server %s", path, server)
	}
	c.Must(os.WriteFile(path, bytes.Replace(config, []byte(server), []byte(at), 1), 0o600))
	c.Must(c.Restart(m.Name))
	c.Must(os.WriteFile(path, config, 0o600)) // restore the file now: the restarted node has made its own copy
	c.enableStrictRPFilter(m.Name)

	var early []connPath
	for _, nodeIP := range proxy.Addresses {
		for _, network := range []string{"tcp", "udp"} {
			early = append(early, connPath{name: "rebooted node, " + network, clientNetns: nodeNetns(m.Name), network: network, to: netip.AddrPortFrom(nodeIP, nodePort)})
		}
	}
	c.awaitPaths(early)
	c.await("the cleartext is reported", func() error {
		_, err := exchangeAll(early)
		if out, _ := c.runKith("status", "-o", "json"); !strings.Contains(out, "CleartextFromPeer") {
			return errors.Join(errors.New("kith status has no CleartextFromPeer"), err)
		}
		return nil
	})
	c.startTCPProxy(proxy, at, server)
	c.serveEchoOn(m)
}

// startTCPProxy listens on an address of a node, and forwards TCP connections to another address until the test ends.
func (c *testCluster) startTCPProxy(m *testNode, from, to string) {
	var listener net.Listener
	c.Must(nsenter.Path(nodeNetns(m.Name), func() (err error) {
		listener, err = net.Listen("tcp", from)
		return err
	}))
	context.AfterFunc(c.T.Context(), func() { _ = listener.Close() })
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go func() {
				defer client.Close()
				server, err := connPath{clientNetns: nodeNetns(m.Name), network: "tcp", to: netip.MustParseAddrPort(to)}.dial()
				if err != nil {
					return // ignore the error: the client retries
				}
				go func() { _, _ = io.Copy(server, client); _ = server.Close() }()
				_, _ = io.Copy(client, server)
			}()
		}
	}()
}
