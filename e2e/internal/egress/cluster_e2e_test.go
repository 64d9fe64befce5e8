//go:build e2e

package egress

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// The external host responds to each line and datagram on these ports with the source IP that it sees. Only selected
// pods use guardedPort.
const guardedPort, freePort = 9000, 9001

type testCluster struct {
	*fixture.Cluster
	sources        *fixture.SourceLog
	permitted      []netip.Addr
	firstDatagrams atomic.Int32 // received from "flows once"
}

// withExternalServers installs Kith with the given settings, and starts the external host's servers and source log.
func withExternalServers(base *fixture.Cluster, settings ...string) *testCluster {
	c := &testCluster{Cluster: base}
	c.Poller.Interval = 200 * time.Millisecond // short, because Await also measures failovers
	c.LoadImage("flows")
	c.Must(c.InstallKith(c.T.Context(), settings...))
	c.sources = c.LogSources(guardedPort)
	c.Must(errors.Join(c.serve(c.OutsideNetns(), guardedPort), c.serve(c.OutsideNetns(), freePort)))
	return c
}

func (c *testCluster) serve(netns string, port int) error {
	return nsenter.Path(netns, func() error {
		streams, err := net.Listen("tcp", fmt.Sprint(":", port))
		if err != nil {
			return err
		}
		datagrams, err := net.ListenUDP("udp", &net.UDPAddr{Port: port})
		if err != nil {
			return errors.Join(err, streams.Close())
		}
		c.T.Cleanup(func() { streams.Close(); datagrams.Close() })
		go func() {
			for conn, err := streams.Accept(); err == nil; conn, err = streams.Accept() {
				go func() {
					defer conn.Close()
					for lines := bufio.NewScanner(conn); lines.Scan(); {
						fmt.Fprintln(conn, conn.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap())
					}
				}()
			}
		}()
		go func() {
			buffer := make([]byte, 64)
			for n, from, err := datagrams.ReadFromUDPAddrPort(buffer); err == nil; n, from, err = datagrams.ReadFromUDPAddrPort(buffer) {
				if string(buffer[:n]) == "first" {
					c.firstDatagrams.Add(1)
				}
				datagrams.WriteToUDPAddrPort(fmt.Appendln(nil, from.Addr().Unmap()), from)
			}
		}()
		return nil
	})
}

// step runs one part of a test, and then checks that the external host has seen only permitted sources.
func (c *testCluster) step(name string, do func()) {
	c.T.Helper()
	c.T.Log("step:", name)
	do()
	if others := c.sources.UnexpectedSources(c.permitted...); len(others) > 0 {
		c.T.Fatalf("%s: the external host saw packets from %q, want only %v", name, others, c.permitted)
	}
}

// setAddresses adds IPs to a node's interface, or deletes them.
func (c *testCluster) setAddresses(operation string, node int, addresses []netip.Addr) {
	c.T.Helper()
	for _, a := range addresses {
		script := fmt.Sprintf("ip address %s %s/%d dev eth0", operation, a, a.BitLen())
		if a.Is6() && operation == "add" {
			script += " nodad preferred_lft 0" // deprecated, so that the node's own traffic does not use it
		}
		c.MustExec(c.NodeName(node), "sh", "-ec", script)
	}
}

func yamlList[T any](items ...T) string {
	var quoted []string
	for _, item := range items {
		quoted = append(quoted, fmt.Sprintf("%q", fmt.Sprint(item)))
	}
	return "[" + strings.Join(quoted, ", ") + "]"
}

// gatewayYAML returns an EgressGateway for the pods whose label app is its name.
func gatewayYAML(name, destinations, nodes string, addresses []netip.Addr) string {
	return fmt.Sprintf(`{apiVersion: kith.network/v1alpha1, kind: EgressGateway, metadata: {name: %s}, spec: {
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: %[1]s}}}}, destinations: %s, nodes: %s, addresses: %s}}`,
		name, destinations, nodes, yamlList(addresses...))
}

// awaitStatus waits until an object's conditions have the given reasons, followed by its gateways.
func (c *testCluster) awaitStatus(name, want string) {
	c.T.Helper()
	c.Await(name+" has the status "+want, func() error {
		got, err := c.Kubectl(c.T.Context(), "get", "egressgateway", name, "-o", "jsonpath={.status.conditions[*].reason} {.status.gateways}")
		if err != nil || strings.TrimSpace(got) != want {
			status, _ := c.Kubectl(c.T.Context(), "get", "egressgateway", name, "-o", "jsonpath={.status}")
			return errors.Join(fmt.Errorf("got %s", status), err)
		}
		return nil
	})
}

// testPod is a pod that only has a sandbox, from whose network namespace the test connects.
type testPod struct {
	*testCluster
	name, netns string
}

func (c *testCluster) startPod(name, app string, node int) testPod {
	c.T.Helper()
	c.Must(c.Apply(c.T.Context(), fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: %s, namespace: default, labels: {app: %s, name: %[1]s}},
  spec: {nodeName: %[3]s, terminationGracePeriodSeconds: 1, containers: [{name: idle, image: %q}]}}`, name, app, c.NodeName(node), artifacts.PauseImage)))
	return testPod{c, name, c.PodNetns(c.NodeName(node), name)}
}

func dialFrom(netns, protocol string, to netip.AddrPort) (conn net.Conn, err error) {
	return conn, nsenter.Path(netns, func() error { conn, err = net.DialTimeout(protocol, to.String(), 500*time.Millisecond); return err })
}

// sourceOf returns the source IP that the server sees on a connection.
func sourceOf(conn net.Conn, timeout time.Duration) (netip.Addr, error) {
	conn.SetDeadline(time.Now().Add(timeout))
	if _, err := fmt.Fprintln(conn, "source"); err != nil {
		return netip.Addr{}, err
	}
	line, err := bufio.NewReader(conn).ReadString('\n')
	if err != nil {
		return netip.Addr{}, err
	}
	return netip.ParseAddr(strings.TrimSpace(line))
}

func requireSource(conn net.Conn, timeout time.Duration, want []netip.Addr) error {
	if got, err := sourceOf(conn, timeout); err != nil || !slices.Contains(want, got) {
		return fmt.Errorf("%s: got the source %s (%v), want one of %v", conn.RemoteAddr(), got, err, want)
	}
	return nil
}

// connect returns a connection to each IP of the external host, once that host sees one of the wanted sources.
func (p testPod) connect(protocol string, port uint16, want []netip.Addr) (all []net.Conn) {
	p.T.Helper()
	for _, ip := range p.OutsideAddresses() {
		p.Await(fmt.Sprintf("%s reaches %s from one of %v", p.name, ip, want), func() error {
			conn, err := dialFrom(p.netns, protocol, netip.AddrPortFrom(ip, port))
			if err != nil {
				return err
			}
			if err := requireSource(conn, time.Second, want); err != nil {
				return errors.Join(err, conn.Close())
			}
			p.T.Cleanup(func() { conn.Close() })
			all = append(all, conn)
			return nil
		})
	}
	return all
}

// requireOpen checks that TCP connections still work.
func (c *testCluster) requireOpen(all []net.Conn, want []netip.Addr) {
	c.T.Helper()
	for _, conn := range all {
		c.Must(requireSource(conn, time.Minute, want))
	}
}

// awaitBlocked waits until the pod no longer reaches the external host.
func (p testPod) awaitBlocked() {
	p.T.Helper()
	p.Await(p.name+" is cut off", func() error {
		conn, err := dialFrom(p.netns, "tcp", netip.AddrPortFrom(p.OutsideAddresses()[0], guardedPort))
		if err == nil {
			return errors.Join(errors.New("it still connects"), conn.Close())
		}
		return nil
	})
}

// sendContinuously sends to guardedPort until the test ends: on one long-lived UDP flow, and on a new one every 20 ms.
func (p testPod) sendContinuously() {
	ctx, cancel := context.WithCancel(p.T.Context())
	p.T.Cleanup(cancel)
	for _, longLived := range p.connect("udp", guardedPort, p.permitted) {
		go func() {
			for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
				longLived.SetDeadline(time.Time{})
				longLived.Write([]byte("lasting"))
				if conn, err := dialFrom(p.netns, "udp", longLived.RemoteAddr().(*net.UDPAddr).AddrPort()); err == nil {
					conn.Write([]byte("new"))
					conn.Close()
				}
			}
		}()
	}
}
