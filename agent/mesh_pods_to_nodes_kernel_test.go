//go:build kernel

package agent

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/reversepathtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/compile"
)

// withDefaults gives both nodes the default settings, with which only the connections of pods to nodes are tunneled.
func (l nodeLab) withDefaults() nodeLab {
	l.advertise(overlay.FromPods, overlay.FromPods)
	return l
}

// advertise configures the nodes for these values of overlay.NodeTrafficAnnotation.
func (l nodeLab) advertise(server, client string) {
	l.Helper()
	l.server.apiNode.NodeTraffic, l.client.apiNode.NodeTraffic = server, client
	for _, n := range l.nodes {
		l.enableEncryption(n)
	}
}

// requireUnreadable requires that plaintextMarker does not appear on the underlay while send runs.
func (l nodeLab) requireUnreadable(what string, send func()) {
	l.Helper()
	readable := l.startPlaintextCounter()
	send()
	if got := readable(); got > 0 {
		l.Errorf("%s: got %d readable packets on the underlay, want none", what, got)
	}
}

// requireReadable requires that both the request and the reply of each connection appear on the underlay.
func (l nodeLab) requireReadable(what string, conns []net.Conn) {
	l.Helper()
	readable := l.startPlaintextCounter()
	for _, conn := range conns {
		l.requireEcho(conn, plaintextMarker)
		if got := readable(); got < 2 {
			l.Errorf("%s, to %s: got %d readable packets on the underlay, want the request and the reply", what, conn.RemoteAddr(), got)
		}
	}
}

func (l nodeLab) requirePodReachesServerEncrypted() (conns []net.Conn) {
	l.Helper()
	l.requireUnreadable("from the pod", func() { conns = l.connectAndEcho(l.client.pod, l.server.apiNode.InterfaceIPs, plaintextMarker) })
	return conns
}

func (l nodeLab) serveInServerPod() {
	for _, addr := range l.server.attachment.Addresses {
		l.startEchoServer(l.server.pod, netip.AddrPortFrom(addr, echoPort))
	}
}

//kith:quick
//kith:guest
func TestOnlyPodConnectionsToNodesUseTunnelByDefault(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	l.serveExemptPort()
	l.overwriteMarks(1)
	for _, conn := range l.requirePodReachesServerEncrypted() {
		if got := l.requireEcho(conn, "who").Addr(); !slices.Contains(l.client.apiNode.InterfaceIPs, got) {
			t.Errorf("the server saw the source %s, want one of %v", got, l.client.apiNode.InterfaceIPs)
		}
	}
	l.requireReadable("from the node", l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, "hello"))
	for _, addr := range l.server.apiNode.InterfaceIPs {
		l.requireReadable("exempt", []net.Conn{l.dial(l.client.pod, "tcp", 0, netip.AddrPortFrom(addr, exemptPort))})
	}
}

// TestErrorsForPodConnectionsUseTunnel matters because an ICMP error quotes the pod's datagram.
//
//kith:guest
func TestErrorsForPodConnectionsUseTunnel(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	l.requirePodReachesServerEncrypted()
	for _, addr := range l.server.apiNode.InterfaceIPs {
		l.requireUnreadable("to a closed port", func() {
			conn := l.dial(l.client.pod, "udp", 0, netip.AddrPortFrom(addr, 9))
			_, _ = io.WriteString(conn, plaintextMarker)
			mustDo(t, "set a deadline", conn.SetReadDeadline(time.Now().Add(tunnelTimeout)))
			if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNREFUSED) {
				t.Errorf("reading from %s: got %v, want a refusal", addr, err)
			}
		})
	}
}

//kith:guest
func TestPodConnectionsToHostPortsUseTunnel(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	hostPorts := kithtest.Addrs("172.31.0.11", "fd00:31::11")
	l.addAddresses(l.server, "eth0", hostPorts)
	l.server.apiNode.InterfaceIPs = slices.Concat(l.server.apiNode.InterfaceIPs, hostPorts)
	l.withDefaults()
	l.addHostPorts(hostPorts)
	l.serveInServerPod()
	l.requireUnreadable("from the pod", func() { l.connectAndEcho(l.client.pod, hostPorts, plaintextMarker) })
	l.requireReadable("from the node", l.connectAndEcho(l.client.testNetns, hostPorts, "hello"))
}

//kith:guest
func TestRepliesOfUntrackedServerUseTunnel(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	conn, err := nftables.New(nftables.WithNetNSFd(l.server.fd))
	mustDo(t, "open nftables", err)
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "raw"})
	for name, hook := range map[string]*nftables.ChainHook{"in": nftables.ChainHookPrerouting, "out": nftables.ChainHookOutput} {
		chain := conn.AddChain(&nftables.Chain{Table: table, Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: nftables.ChainPriorityRaw})
		conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{&expr.Notrack{}}})
	}
	mustDo(t, "turn conntrack off", conn.Flush())
	l.requireReadable("from the node", l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, "hello"))
	l.requirePodReachesServerEncrypted()
	l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, "hello")
}

//kith:guest
func TestMisroutedPodConnectionsToNodesAreDropped(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	conns := l.requirePodReachesServerEncrypted()
	readable := l.startPlaintextCounter()

	l.changeVPNRules(netlink.RuleAdd, -1)
	l.requireDropped(conns, readable)
	l.applyRoutes(l.client)
	conns = l.requirePodReachesServerEncrypted()

	l.changeVPNRules(netlink.RuleAdd, 3)
	l.requireDropped(conns, readable)
	if got := l.routeProblems(); len(got) != 2 || !strings.Contains(got[0], "ip rule 3") {
		t.Errorf("got problems %q, want one per IP family that names rule 3", got)
	}
	l.changeVPNRules(netlink.RuleDel, 3)

	// Without its rules, the server has no route into the tunnel for its replies.
	var plan overlay.Plan
	for _, r := range l.server.mesh.Rules {
		plan.Steps = append(plan.Steps, overlay.RemoveRule{Rule: r})
	}
	conns = l.requirePodReachesServerEncrypted()
	mustDo(t, "delete the server's rules", l.server.do(func() error { return l.server.device.Apply(t.Context(), plan) }))
	l.requireUnreadable("replies", func() {
		for _, conn := range conns {
			_, _ = io.WriteString(conn, plaintextMarker)
		}
		isGuard := func(chain string) bool { return compile.DropCauseOf(chain, nil) == compile.CleartextOut }
		l.waitUntil("the replies are dropped", func() bool { return l.countedPackets(l.server, isGuard) >= uint64(len(conns)) })
	})
}

//kith:guest
func TestNodesReachEachOtherWithoutTunnelByDefault(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	conns := l.requirePodReachesServerEncrypted()
	for _, n := range l.nodes {
		mustDo(t, "stop the tunnel", n.forEachMeshDevice(netlink.LinkSetDown))
	}
	l.requireDropped(conns, l.startPlaintextCounter())
	l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, "hello")
	l.connectAndEcho(l.server.testNetns, l.client.apiNode.InterfaceIPs, "hello")
}

// TestChangingEncryptNodesKeepsPodConnectionsEncrypted passes through the states of a rollout in both directions.
func TestChangingEncryptNodesKeepsPodConnectionsEncrypted(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	ofPods, ofNodes := l.requirePodReachesServerEncrypted(), l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, "hello")
	const pods, all = overlay.FromPods, overlay.FromAllNodes
	for _, modes := range [][2]string{{all, pods}, {all, all}, {pods, all}, {pods, pods}} {
		l.advertise(modes[0], modes[1])
		l.requireUnreadable(fmt.Sprint(modes), func() {
			for _, conn := range ofPods {
				l.requireEcho(conn, plaintextMarker)
			}
		})
		for _, conn := range ofNodes {
			l.requireEcho(conn, "hello")
		}
	}
	l.requireReadable("from the node", l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, "hello"))
}

func TestPodsReachNodeThatDoesNotAdvertise(t *testing.T) {
	l := newNodeLab(t)
	l.server.apiNode.NodeTraffic, l.client.apiNode.NodeTraffic = "", overlay.FromPods
	l.enableEncryption(l.client)
	l.applyMesh(l.server, l.withoutRouting(l.server), nil)
	l.loadTable(l.server, compilerNetwork(l.server.apiNode.Name, l.apiNodes(), nil))
	l.requireReadable("to the node", l.connectAndEcho(l.client.pod, l.server.apiNode.InterfaceIPs, "hello"))
	l.requireReadable("from its pod", l.connectAndEcho(l.server.pod, l.client.apiNode.InterfaceIPs, "hello"))
}

func (l nodeLab) withoutRouting(n *tunnelNode) overlay.Local {
	local := l.localSettings(n)
	local.Routing = nil
	return local
}

//kith:guest
func TestPodConnectionsToNodesPassReversePathChecks(t *testing.T) {
	l := newNodeLab(t).withDefaults()
	l.underForms(t, reversepathtest.Compatible(), func(reversepathtest.Check) {
		l.splitLanes()
		l.forgetNeighbors()
		l.requirePodReachesServerEncrypted()
		l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, "between nodes")
	})
}

// TestLargeRepliesToPodsLeaveUnderlayMTUAlone lowers the tunnel's MTU under open connections. If the server's kernel then
// refused a reply as too big, it would cache that MTU for the route that WireGuard uses.
//
//kith:guest
func TestLargeRepliesToPodsLeaveUnderlayMTUAlone(t *testing.T) {
	const port = 9000
	l := newNodeLab(t).withDefaults()
	l.requirePodReachesServerEncrypted()
	payload := bytes.Repeat([]byte(plaintextMarker), 300)
	var clients, servers []net.Conn
	for _, addr := range l.server.apiNode.InterfaceIPs {
		at := netip.AddrPortFrom(addr, port)
		listener := l.listenTCP(l.server.testNetns, at)
		clients = append(clients, l.dial(l.client.pod, "tcp", 0, at))
		accepted, err := listener.Accept()
		mustDo(t, "accept", err)
		t.Cleanup(func() { accepted.Close() })
		servers = append(servers, accepted)
	}
	l.restoreDeviceNames(l.server)
	_, err := l.server.applyPlan(t.Context(), l.server.mesh.ClampRouteMTUs(map[string]int{l.client.apiNode.Name: 1300}, nil))
	mustDo(t, "lower the tunnel's MTU", err)
	l.renameDevices(l.server)

	l.requireUnreadable("large replies", func() {
		for i, addr := range l.server.apiNode.InterfaceIPs {
			_, err := servers[i].Write(payload)
			mustDo(t, "reply", errors.Join(err, clients[i].SetReadDeadline(time.Now().Add(tunnelTimeout))))
			_, err = io.ReadFull(clients[i], make([]byte, len(payload)))
			mustDo(t, "receive the stream", err)

			at := netip.AddrPortFrom(addr, port)
			server, client := l.listenUDP(l.server.testNetns, at), l.dial(l.client.pod, "udp", 0, at)
			_, err = client.Write(payload)
			mustDo(t, "send", errors.Join(err, server.SetReadDeadline(time.Now().Add(tunnelTimeout)), client.SetReadDeadline(time.Now().Add(tunnelTimeout))))
			buffer := make([]byte, len(payload))
			_, from, err := server.ReadFrom(buffer)
			mustDo(t, "receive the datagram", err)
			_, err = server.WriteTo(payload, from)
			mustDo(t, "reply", err)
			_, err = io.ReadFull(client, buffer)
			mustDo(t, "receive the reply", err)
		}
	})
	for _, addr := range l.client.apiNode.InterfaceIPs {
		var routes []netlink.Route
		mustDo(t, "look up the route", l.server.do(func() (err error) {
			routes, err = netlink.RouteGet(addr.AsSlice())
			return err
		}))
		if got := routes[0].MTU; got != 0 {
			t.Errorf("got the cached path MTU %d for %s, want none", got, addr)
		}
	}
}

//kith:guest
func TestPodConnectionsThatIPVSForwardsToNodesUseTunnel(t *testing.T) {
	const nodePort = 30080
	l := newIPVSLab(t).withDefaults()
	services := kithtest.Addrs("10.96.0.1", "fd00:96::1")
	l.addAddresses(l.client, "lo", services)
	l.addIPVSServices(l.client, services, echoPort, l.server.apiNode.InterfaceIPs)
	l.serveInServerPod()
	l.addIPVSServices(l.server, l.server.apiNode.InterfaceIPs, nodePort, l.server.attachment.Addresses)
	l.requireUnreadable("through IPVS", func() {
		l.connectAndEcho(l.client.pod, services, plaintextMarker)
		for _, addr := range l.server.apiNode.InterfaceIPs {
			for _, network := range []string{"tcp", "udp"} {
				l.requireEcho(l.dial(l.client.pod, network, 0, netip.AddrPortFrom(addr, nodePort)), plaintextMarker)
			}
		}
	})
}
