package echo

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const (
	// CleartextMarker starts every message, so that a capture can find it.
	CleartextMarker = "kith-cleartext-marker "

	PodPort, NodePort, HostPort = 9000, 9100, 9200
	// The i-th node has two NodePort Services: PodNodePortBase+i for its pod, and hostNodePortBase+i for its
	// hostNetwork pod.
	PodNodePortBase, hostNodePortBase = 30100, 30200
)

const perNodeManifests = `
apiVersion: v1
kind: Pod
metadata: {name: pod-%[1]d, namespace: default, labels: {app: pod-%[1]d}}
spec:
  nodeName: %[2]s
  terminationGracePeriodSeconds: 0
  containers: [{name: idle, image: %[3]q, ports: [{containerPort: %[4]d, hostPort: %[6]d}]}]
---
apiVersion: v1
kind: Pod
metadata: {name: host-%[1]d, namespace: default, labels: {app: host-%[1]d}}
spec:
  nodeName: %[2]s
  hostNetwork: true
  terminationGracePeriodSeconds: 0
  containers: [{name: idle, image: %[3]q}]
---
apiVersion: v1
kind: Service
metadata: {name: pod-%[1]d, namespace: default}
spec: {type: NodePort, ipFamilyPolicy: PreferDualStack, selector: {app: pod-%[1]d}, ports: [{port: %[4]d, nodePort: %[7]d}]}
---
apiVersion: v1
kind: Service
metadata: {name: host-%[1]d, namespace: default}
spec: {type: NodePort, ipFamilyPolicy: PreferDualStack, selector: {app: host-%[1]d}, ports: [{port: %[5]d, nodePort: %[8]d}]}
---
`

// Node is a node with a pod and a hostNetwork pod, each of which echoes lines.
type Node struct {
	cluster.Node
	Index                  int
	PodIPs, hostClusterIPs []netip.Addr
	PodNetns               string
}

// StartServers creates the pods and Services of every node, and serves them until the test ends.
func (c *Cluster) StartServers() {
	var objects strings.Builder
	for i, n := range c.Members {
		fmt.Fprintf(&objects, perNodeManifests, i, n.Name, artifacts.PauseImage, PodPort, NodePort, HostPort, PodNodePortBase+i, hostNodePortBase+i)
		c.Servers = append(c.Servers, &Node{Node: n, Index: i})
	}
	c.Await("the pods are created", func() error { return c.Apply(c.T.Context(), objects.String()) })
	c.MustKubectl("wait", "--for=condition=Ready", "pod", "--all", "--timeout=10m")
	for _, m := range c.Servers {
		c.ServeEchoOn(m)
	}
}

// ServeEchoOn finds the test pod on a node, and starts echo servers in the pod's and in the node's network namespace.
func (c *Cluster) ServeEchoOn(m *Node) {
	m.hostClusterIPs = c.queryIPs(fmt.Sprint("service/host-", m.Index), "{.spec.clusterIPs[*]}")
	c.Await("the pod on "+m.Name+" runs", func() error {
		m.PodIPs = c.queryIPs(fmt.Sprint("pod/pod-", m.Index), "{.status.podIPs[*].ip}")
		pids, err := c.Processes(m.Name, "pause")
		for _, pid := range pids {
			m.PodNetns = fmt.Sprintf("/proc/%d/ns/net", pid)
			if len(m.PodIPs) > 0 && nsenter.Path(m.PodNetns, func() error { return checkAddressIsLocal(m.PodIPs[0]) }) == nil {
				return nil
			}
		}
		return errors.Join(fmt.Errorf("no sandbox has one of %s", m.PodIPs), err)
	})
	c.StartEchoServer(m.PodNetns, PodPort)
	c.StartEchoServer(fixture.NodeNetns(m.Name), NodePort)
}

func (c *Cluster) queryIPs(object, path string) (out []netip.Addr) {
	for _, text := range strings.Fields(c.MustKubectl("get", object, "-o", "jsonpath="+path)) {
		out = append(out, netip.MustParseAddr(text))
	}
	return out
}

func checkAddressIsLocal(a netip.Addr) error {
	listener, err := net.Listen("tcp", netip.AddrPortFrom(a, 0).String())
	if err != nil {
		return err
	}
	return listener.Close()
}

// StartEchoServer echoes each line over TCP and UDP, followed by a line with the client's address.
func (c *Cluster) StartEchoServer(namespace string, port int) {
	var streams net.Listener
	var datagrams net.PacketConn
	c.Must(nsenter.Path(namespace, func() (err error) {
		if streams, err = net.Listen("tcp", fmt.Sprint(":", port)); err == nil {
			datagrams, err = net.ListenPacket("udp", fmt.Sprint(":", port))
		}
		return err
	}))
	context.AfterFunc(c.T.Context(), func() { _ = errors.Join(streams.Close(), datagrams.Close()) })
	go func() {
		for conn, err := streams.Accept(); err == nil; conn, err = streams.Accept() {
			go func() {
				defer conn.Close()
				for lines := bufio.NewScanner(conn); lines.Scan(); {
					fmt.Fprintf(conn, "%s\n%s\n", lines.Text(), conn.RemoteAddr())
				}
			}()
		}
	}()
	go func() {
		buffer := make([]byte, 1<<16)
		for n, from, err := datagrams.ReadFrom(buffer); err == nil; n, from, err = datagrams.ReadFrom(buffer) {
			_, _ = datagrams.WriteTo(fmt.Appendf(nil, "%s%s\n", buffer[:n], from), from)
		}
	}()
}

// Path is one kind of connection between two nodes: a client's network namespace, a protocol and a destination.
type Path struct {
	Name, ClientNetns, Network string
	To                         netip.AddrPort
	// betweenHosts is true for a node's own connection to another node's IP.
	betweenHosts bool
}

// PathsBetween returns every combination of client and server between two nodes, for each IP family.
func PathsBetween(from, to *Node) (all []Path) {
	for client, namespace := range map[string]string{"pod": from.PodNetns, "node": fixture.NodeNetns(from.Name)} {
		for family, nodeIP := range to.Addresses {
			add := func(server, network string, address netip.Addr, port int) {
				all = append(all, Path{
					Name:        fmt.Sprintf("%s on %s to %s on %s (%s %s)", client, from.Name, server, to.Name, network, address),
					ClientNetns: namespace, Network: network, To: netip.AddrPortFrom(address, uint16(port)), betweenHosts: client == "node" && server != "pod",
				})
			}
			for _, network := range []string{"tcp", "udp"} {
				add("pod", network, to.PodIPs[family], PodPort)
				add("hostNetwork pod", network, nodeIP, NodePort)
			}
			add("hostPort", "tcp", nodeIP, HostPort)
			add("NodePort", "tcp", nodeIP, PodNodePortBase+to.Index)
			add("NodePort that leads back", "tcp", nodeIP, hostNodePortBase+from.Index)
			add("hostNetwork pod by ClusterIP", "tcp", to.hostClusterIPs[family], NodePort)
			add("hostNetwork pod by the local NodePort", "tcp", from.Addresses[family], hostNodePortBase+to.Index)
		}
	}
	return append(all, PathsToOwnNodePort(from, to)...)
}

// PathsToOwnNodePort returns the connections from the node from to its own NodePort for the pod on the node to.
func PathsToOwnNodePort(from, to *Node) (all []Path) {
	for _, nodeIP := range from.Addresses {
		all = append(all, Path{
			Name:        fmt.Sprintf("node %s to pod on %s by its own NodePort (%s)", from.Name, to.Name, nodeIP),
			ClientNetns: fixture.NodeNetns(from.Name), Network: "tcp", To: netip.AddrPortFrom(nodeIP, uint16(PodNodePortBase+to.Index)),
		})
	}
	return all
}

// ForEachPair visits each ordered pair of different nodes.
func (c *Cluster) ForEachPair(visit func(from, to *Node)) {
	for _, from := range c.Servers {
		for _, to := range c.Servers {
			if from != to {
				visit(from, to)
			}
		}
	}
}

// AllPaths returns the paths between all pairs of nodes.
func (c *Cluster) AllPaths() (all []Path) {
	c.ForEachPair(func(from, to *Node) { all = append(all, PathsBetween(from, to)...) })
	return all
}

// Dial opens a connection on the path.
func (p Path) Dial() (conn net.Conn, err error) {
	err = nsenter.Path(p.ClientNetns, func() error {
		conn, err = net.DialTimeout(p.Network, p.To.String(), 5*time.Second)
		return err
	})
	return conn, err
}

// Exchange sends CleartextMarker and the path's name, waits for the echo, and returns the source IP that the server
// saw. Over TCP, the message is padded to span several packets.
func (p Path) Exchange() (netip.Addr, error) {
	conn, err := p.Dial()
	if err != nil {
		return netip.Addr{}, fmt.Errorf("%s: %w", p.Name, err)
	}
	defer conn.Close()
	message := CleartextMarker + p.Name + "\n"
	if p.Network == "tcp" {
		message += strings.Repeat("x", 4000) + "\n"
	}
	err = conn.SetDeadline(time.Now().Add(5 * time.Second))
	if err == nil {
		_, err = io.WriteString(conn, message)
	}
	replies, source := bufio.NewReader(conn), ""
	for line := range strings.Lines(message) {
		echo, err1 := replies.ReadString('\n')
		address, err2 := replies.ReadString('\n')
		if source = strings.TrimSpace(address); echo != line {
			return netip.Addr{}, fmt.Errorf("%s: no echo: %w", p.Name, errors.Join(err, err1, err2))
		}
	}
	seen, err := netip.ParseAddrPort(source)
	return seen.Addr().Unmap(), err
}

// ExchangeAll tries all paths concurrently, and returns the paths that failed and their errors.
func ExchangeAll(all []Path) (failed []Path, err error) {
	errs := make([]error, len(all))
	var running sync.WaitGroup
	for i, r := range all {
		running.Go(func() { _, errs[i] = r.Exchange() })
	}
	running.Wait()
	for i, r := range all {
		if errs[i] != nil {
			failed = append(failed, r)
		}
	}
	return failed, errors.Join(errs...)
}

// AwaitPaths waits until an exchange has succeeded on each path.
func (c *Cluster) AwaitPaths(all []Path) {
	c.T.Helper()
	c.Await(fmt.Sprint(len(all), " routes work"), func() (err error) {
		all, err = ExchangeAll(all)
		return err
	})
}

// CheckNoCleartext sends CleartextMarker over all paths while do runs and once more afterward, and fails if the marker
// is readable on the underlay.
func (c *Cluster) CheckNoCleartext(during string, do func()) {
	c.T.Helper()
	search, err := c.SearchUnderlay(CleartextMarker)
	c.Must(err)
	ctx, stop := context.WithCancel(c.T.Context())
	all := c.AllPaths()
	var sending sync.WaitGroup
	sending.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(time.Second) {
			// ignore errors: do may disrupt paths, and AwaitPaths below requires that each path works
			_, _ = ExchangeAll(all)
		}
	})
	do()
	stop()
	sending.Wait()
	c.AwaitPaths(c.AllPaths())
	if found, err := search.Stop(); err != nil || len(found) > 0 {
		c.T.Errorf("%s, the underlay carried these routes unencrypted (%v): %v", during, err, found)
	}
}

// Stream is a TCP connection that exchanges a line every 100 ms.
type Stream struct {
	name       string
	mu         sync.Mutex
	lastReply  time.Time
	longestGap time.Duration
	err        error
}

// OpenStreams opens a connection between the pods of each pair of nodes, and one between the nodes themselves.
func (c *Cluster) OpenStreams() (all []*Stream) {
	c.ForEachPair(func(from, to *Node) {
		if from.Index < to.Index {
			all = append(all,
				c.openStream(Path{Name: "pods of " + from.Name + " and " + to.Name, ClientNetns: from.PodNetns, To: netip.AddrPortFrom(to.PodIPs[0], PodPort)}),
				c.openStream(Path{Name: "nodes " + from.Name + " and " + to.Name, ClientNetns: fixture.NodeNetns(from.Name), To: netip.AddrPortFrom(to.Addresses[0], NodePort)}))
		}
	})
	return all
}

func (c *Cluster) openStream(r Path) *Stream {
	r.Network = "tcp"
	conn, err := r.Dial()
	c.Must(err)
	context.AfterFunc(c.T.Context(), func() { _ = conn.Close() })
	s := &Stream{name: r.Name, lastReply: time.Now()}
	go func() {
		for replies := bufio.NewReader(conn); err == nil; time.Sleep(100 * time.Millisecond) {
			_, err = io.WriteString(conn, CleartextMarker+r.Name+"\n")
			for range 2 {
				if err == nil {
					_, err = replies.ReadString('\n')
				}
			}
			s.mu.Lock()
			s.longestGap = max(s.longestGap, time.Since(s.lastReply))
			s.lastReply = time.Now()
			s.err = err
			s.mu.Unlock()
		}
	}()
	return s
}

// CheckStreamsSurvive waits until every stream has made progress after an event, and fails if a stream broke. It logs
// and resets the streams' longest gap.
func (c *Cluster) CheckStreamsSurvive(event string, all []*Stream) {
	c.T.Helper()
	since, longest := time.Now().Add(time.Second), time.Duration(0)
	c.Await("the connections resume after "+event, func() error {
		for _, s := range all {
			s.mu.Lock()
			last, err := s.lastReply, s.err
			longest, s.longestGap = max(longest, s.longestGap), 0
			s.mu.Unlock()
			if err != nil {
				c.T.Fatalf("after %s, the connection between the %s broke: %v", event, s.name, err)
			}
			if last.Before(since) {
				return fmt.Errorf("the connection between the %s hangs", s.name)
			}
		}
		return nil
	})
	c.T.Logf("%s: the longest pause of %d connections was %s", event, len(all), longest.Round(100*time.Millisecond))
}

// StreamsWithoutNode returns the streams that have no end on the node.
func StreamsWithoutNode(all []*Stream, node string) []*Stream {
	return slices.DeleteFunc(slices.Clone(all), func(s *Stream) bool { return strings.Contains(s.name, node) })
}

// CheckOnlyNodeTrafficIsCleartext checks that the payload of a connection is readable on the underlay if and only if
// a node itself connects to another node's IP.
func (c *Cluster) CheckOnlyNodeTrafficIsCleartext() {
	c.T.Helper()
	search, err := c.SearchUnderlay(CleartextMarker)
	c.Must(err)
	c.AwaitPaths(c.AllPaths())
	found, err := search.Stop()
	c.Must(err)
	for _, r := range c.AllPaths() {
		if readable := found[r.Name] > 0; readable != r.betweenHosts {
			c.T.Errorf("without encryptNodes, %s is readable on the underlay: %t", r.Name, readable)
		}
	}
}
