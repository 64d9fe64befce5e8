//go:build kernel

package datapathtest

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/ruleset"
)

//kith:quick
func TestPodsCannotSpoofSourceIPOrMAC(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.enforcePolicies()
		pod, to := l.pods[0], l.pods[1].endpoint
		for name, c := range map[string]struct {
			source netip.Addr
			mac    net.HardwareAddr
			want   shouldPass
		}{
			"own IP":               {pod.addresses[family], pod.mac, true},
			"another pod's":        {l.pods[2].addresses[family], pod.mac, false},
			"a remote pod's":       {remoteMeshIPs[family], pod.mac, false},
			"the node's mesh IP":   {localMeshIPs[family], pod.mac, false},
			"an external IP":       {externalIPs[family], pod.mac, false},
			"unspecified":          {[]netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()}[family], pod.mac, false},
			"its own, another MAC": {pod.addresses[family], l.pods[2].mac, false},
		} {
			f := l.newFlow(pod.endpoint, to, family, identity.UDP, 80)
			f.Source = c.source
			marker := newMarker()
			frame := udpPacket(f, 1234, marker).ethernetFrame(c.mac, routerMAC(0))
			if got := l.capturesMarker(to, marker, c.want.timeout(), func() { l.inject(pod, frame) }); got != bool(c.want) {
				t.Errorf("%s: passes %v, want %v", name, got, c.want)
			}
		}
	})
}

//kith:quick
func TestPodIPsNeverCrossTheUnderlay(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.startEchoServers()
		l.enforcePolicies()
		pod, remote := l.pods[0].endpoint, l.remotePods[0]
		for name, source := range map[string]netip.Addr{"a remote pod's": remote.addresses[family], "a local pod's": l.pods[1].addresses[family], "the mesh's": remoteMeshIPs[family]} {
			f := l.newFlow(l.outside.endpoint, pod, family, identity.UDP, 80)
			f.Source = source
			if l.deliversPacket(f, shortTimeout, func(f testFlow, w string) ipPacket { return udpPacket(f, 1234, w) }) {
				t.Errorf("a packet from %s address came in from the underlay", name)
			}
		}
		l.addRoute(l.router, underlayLink, remotePodCIDRs[family], externalIPs[family])
		marker := newMarker()
		f := l.newFlow(pod, remote, family, identity.UDP, 80)
		from := l.hostOf(pod)
		if l.capturesMarker(l.outside.endpoint, marker, shortTimeout, func() { l.inject(from, l.frameToRouter(from, udpPacket(f, 1234, marker))) }) {
			t.Error("a pod's packet to a remote pod left by the underlay")
		}
		f.from = l.router.endpoint
		f.Source = localNodeIPs[family]
		marker = newMarker()
		if l.capturesMarker(l.outside.endpoint, marker, shortTimeout, func() { l.sendRaw(f, udpPacket(f, 1234, marker).payload) }) {
			t.Error("the node's packet to a remote pod left by the underlay")
		}
	})
}

// TestUnderlayTrafficCannotReachPodsDirectly checks that traffic from the underlay reaches a pod only through a
// NodePort or a Service. The exception is a source in a no-masquerade CIDR, which sees real pod IPs and may therefore
// address them.
func TestUnderlayTrafficCannotReachPodsDirectly(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.startEchoServers()
		l.addNodePorts()
		network := l.network()
		network.NoMasquerade = []netip.Prefix{hostPrefix(externalIPs[2+family])}
		c := l.cluster()
		nfttest.Reconcile(l, l.table, compiletest.Compile(compiletest.Input{Pods: c.Pods, Namespaces: c.Namespaces, Attachments: l.attachments(), Network: network}))
		pod, service := l.pods[0].endpoint, parseAddrs("10.96.0.1", "fd96::1")[family]
		direct := l.newFlow(l.outside.endpoint, pod, family, identity.UDP, 80)
		byNode := direct
		byNode.serviceAddr = l.nodePort(pod.addresses[family], 80)
		for name, c := range map[string]struct {
			source, destination netip.Addr
			want                shouldPass
		}{
			"an external host":                 {externalIPs[family], pod.addresses[family], false},
			"a Service's address":              {service, pod.addresses[family], false},
			"a node":                           {remoteNodeIPs[family], pod.addresses[family], false},
			"a source in a no-masquerade CIDR": {externalIPs[2+family], pod.addresses[family], true},
		} {
			f := direct
			f.Source, f.Destination = c.source, c.destination
			if got := l.deliversPacket(f, c.want.timeout(), func(f testFlow, w string) ipPacket { return udpPacket(f, 1234, w) }); got != bool(c.want) {
				t.Errorf("%s: reaches a pod %v, want %v", name, got, c.want)
			}
		}
		toMesh := direct
		toMesh.to, toMesh.Destination = l.router.endpoint, localMeshIPs[family]
		if l.deliversFirstPacket(toMesh, false) {
			t.Error("an external host reaches the node's mesh IP")
		}
		if !l.connects(byNode, longTimeout) || !l.connects(l.newFlow(pod, l.outside.endpoint, family, identity.UDP, 80), longTimeout) || !l.connects(l.newFlow(l.router.endpoint, pod, family, identity.UDP, 80), longTimeout) {
			t.Error("a node port, a connection out or the node itself does not pass")
		}
	})
}

// TestPacketsToDeletedNodeDoNotLeakToUnderlay checks that a connection to a pod of a deleted node does not follow the
// default route with the pod's source IP.
func TestPacketsToDeletedNodeDoNotLeakToUnderlay(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.enforcePolicies()
		from, remote := l.pods[0], l.remotePods[0]
		f := l.newFlow(from.endpoint, remote, family, identity.UDP, 80)
		send := func(marker string) func() {
			return func() { l.inject(from, l.frameToRouter(from, udpPacket(f, 1234, marker))) }
		}
		marker := newMarker()
		if !l.capturesMarker(remote, marker, longTimeout, send(marker)) {
			t.Fatal("the packet was not delivered before the node's deletion")
		}
		alone := l.network()
		alone.Nodes = alone.Nodes[:1]
		c := l.cluster()
		nfttest.Reconcile(l, l.table, compiletest.Compile(compiletest.Input{Pods: c.Pods, Namespaces: c.Namespaces, Attachments: l.attachments(), Network: alone}))
		l.addRoute(l.router, underlayLink, remotePodCIDRs[family], externalIPs[family])
		if marker = newMarker(); l.capturesMarker(l.outside.endpoint, marker, shortTimeout, send(marker)) {
			t.Error("a packet of the connection left by the underlay")
		}
		nfttest.Reconcile(l, l.table, ruleset.Ruleset{})
		if marker = newMarker(); !l.capturesMarker(l.outside.endpoint, marker, longTimeout, send(marker)) {
			t.Error("no packet leaked even without the guard, so the test checks nothing")
		}
	})
}

// TestNodeCannotSpoofSourcesOverLoopback checks that a process on the node cannot send packets to the node's mesh IP
// with the source IP of another node or a pod. A raw socket is enough to send these packets, and they arrive on lo.
func TestNodeCannotSpoofSourcesOverLoopback(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.enforcePolicies()
		for name, c := range map[string]struct {
			source netip.Addr
			want   shouldPass
		}{
			"its mesh address": {localMeshIPs[family], true},
			"its own address":  {localNodeIPs[family], true},
			"another node's":   {remoteMeshIPs[family], false},
			"a remote pod's":   {l.remotePods[0].addresses[family], false},
			"a local pod's IP": {l.pods[0].addresses[family], false},
			"an unused pod IP": {localMeshIPs[family].Prev(), false},
		} {
			f := l.newFlow(l.router.endpoint, l.router.endpoint, family, identity.UDP, 80)
			f.Source, f.Destination = c.source, localMeshIPs[family]
			marker := newMarker()
			forged := udpPacket(f, 1234, marker)
			if got := l.deliversToNode(f, marker, c.want.timeout(), func() { l.sendWithIPHeader(forged) }); got != bool(c.want) {
				t.Errorf("as %s: arrives %v, want %v", name, got, c.want)
			}
		}
	})
}

// sendWithIPHeader sends a packet from the router through a raw socket, with its IP header unchanged.
func (l *lab) sendWithIPHeader(p ipPacket) {
	l.Helper()
	kithtest.InNamespace(l, l.router.ns, func() {
		domain, to := unix.AF_INET, unix.Sockaddr(nil)
		if p.source.Is6() {
			domain, to = unix.AF_INET6, &unix.SockaddrInet6{Addr: p.destination.As16()}
		} else {
			to = &unix.SockaddrInet4{Addr: p.destination.As4()}
		}
		fd, err := unix.Socket(domain, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
		must(l, "open raw socket", err)
		defer unix.Close(fd)
		must(l, "forge", unix.Sendto(fd, p.marshal(), 0, to))
	})
}

// TestTunnelReachesOnlyLocalPodsAndMeshIP checks that packets from the tunnel are delivered only to this node's pods
// and its mesh IP, also after the device has lost its group.
func TestTunnelReachesOnlyLocalPodsAndMeshIP(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.enforcePolicies()
		l.addRoute(l.mesh, "eth0", hostPrefix(localNodeIPs[family]), localMeshIPs[family])
		l.addRoute(l.mesh, "eth0", hostPrefix(externalIPs[family]), localMeshIPs[family])
		for name, c := range map[string]struct {
			to   endpoint
			addr netip.Addr
			want shouldPass
		}{
			"a pod":              {l.pods[0].endpoint, l.pods[0].addresses[family], true},
			"its mesh address":   {l.router.endpoint, localMeshIPs[family], true},
			"the node's address": {l.router.endpoint, localNodeIPs[family], false},
			"an outsider":        {l.outside.endpoint, externalIPs[family], false},
		} {
			f := l.newFlow(l.remotePods[0], c.to, family, identity.SCTP, 80)
			f.Destination = c.addr
			for _, group := range []int{overlay.LaneGroup, 0} {
				l.setLaneGroup(group)
				if got := l.deliversSCTP(f, c.want.timeout()); got != bool(c.want) {
					t.Errorf("%s: reached %v, want %v, with the group %d", name, got, c.want, group)
				}
			}
		}
	})
}

// sourceSeenByServer opens a TCP connection, and returns the client IP that the server sees.
func (l *lab) sourceSeenByServer(f testFlow) netip.Addr {
	l.Helper()
	c := l.openTCP(f)
	return c.server.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
}

func TestOnlyTrafficLeavingPodNetworkIsMasqueraded(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.enforcePolicies()
		pod, remote := l.pods[0].endpoint, l.remotePods[0]
		fromNode := l.newFlow(l.router.endpoint, remote, family, identity.TCP, 80)
		fromNode.Source = localNodeIPs[family]
		for name, c := range map[string]struct {
			testFlow
			want netip.Addr
		}{
			"pod to outside":           {l.newFlow(pod, l.outside.endpoint, family, identity.TCP, 80), localNodeIPs[family]},
			"pod to remote pod":        {l.newFlow(pod, remote, family, identity.TCP, 80), pod.addresses[family]},
			"pod to pod":               {l.newFlow(pod, l.pods[1].endpoint, family, identity.TCP, 80), pod.addresses[family]},
			"remote pod to pod":        {l.newFlow(remote, pod, family, identity.TCP, 80), remote.addresses[family]},
			"node to remote pod":       {fromNode, localMeshIPs[family]},
			"mesh address to its pod":  {l.newFlow(l.router.endpoint, pod, family, identity.TCP, 80), localMeshIPs[family]},
			"remote node to local pod": {l.newFlow(l.mesh.endpoint, pod, family, identity.TCP, 80), remoteMeshIPs[family]},
		} {
			if got := l.sourceSeenByServer(c.testFlow); got != c.want {
				t.Errorf("%s: seen as %s, want %s", name, got, c.want)
			}
		}
	})
}

// TestTrafficToNodesIsAlwaysMasqueraded checks that pod traffic to another node's IP is masqueraded even if a
// no-masquerade CIDR contains that IP. The other node would drop a pod's source IP on the underlay.
func TestTrafficToNodesIsAlwaysMasqueraded(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		network := l.network()
		network.Nodes[1].Addresses = append(network.Nodes[1].Addresses, externalIPs[family])
		network.NoMasquerade = []netip.Prefix{netip.PrefixFrom(externalIPs[family], 0).Masked()}
		c := l.cluster()
		nfttest.Reconcile(l, l.table, compiletest.Compile(compiletest.Input{Pods: c.Pods, Namespaces: c.Namespaces, Attachments: l.attachments(), Network: network}))
		pod := l.pods[0].endpoint
		toNode := l.newFlow(pod, l.outside.endpoint, family, identity.TCP, 80)
		toNode.Destination = externalIPs[family]
		if got := l.sourceSeenByServer(toNode); got != localNodeIPs[family] {
			t.Errorf("a node sees %s, want the pod's node %s", got, localNodeIPs[family])
		}
		toOther := toNode
		toOther.Destination = externalIPs[2+family]
		if got := l.sourceSeenByServer(toOther); got != toOther.Source {
			t.Errorf("an external host sees %s, want the pod %s", got, toOther.Source)
		}
	})
}

// TestPodSourceIPSurvivesNodePort checks that a remote pod sees the client pod's IP although kube-proxy masquerades
// NodePort traffic, whether kube-proxy or Kith created its chains first.
func TestPodSourceIPSurvivesNodePort(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		for _, first := range []string{"kube-proxy", "kith"} {
			l := newLab(t)
			pod, remote := l.pods[0].endpoint, l.remotePods[0]
			f := l.newFlow(pod, remote, family, identity.TCP, 80)
			f.serviceAddr = netip.AddrPortFrom(localNodeIPs[family], 30080)
			if first == "kith" {
				l.enforcePolicies()
			}
			a := l.addForeignChain("nodeport", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, -100)
			a.addDNAT(identity.TCP, f.serviceAddr, netip.AddrPortFrom(f.Destination, f.Port))
			must(t, "make node port", a.conn.Flush())
			m := l.addForeignChain("masquerade", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, 100)
			m.addRule(append(matchDestination(f.Destination), &expr.Masq{})...)
			must(t, "make masquerade", m.conn.Flush())
			l.enforcePolicies()
			if got := l.sourceSeenByServer(f); got != f.Source {
				t.Errorf("%s first: a pod is seen as %s, want %s", first, got, f.Source)
			}
			l.setLaneGroup(0)
			if got := l.sourceSeenByServer(f); got != f.Source {
				t.Errorf("%s first, after the lane has lost its group: a pod is seen as %s, want %s", first, got, f.Source)
			}
		}
	})
}

func TestPodWithoutCNIAttachmentCannotSendOrReceive(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.startEchoServers()
		l.addNodePorts()
		l.enforce(l.cluster(), l.attachments()[1:])
		closed, open := l.pods[0].endpoint, l.pods[1].endpoint
		fromOutside := l.newFlow(l.outside.endpoint, closed, family, identity.TCP, 80)
		fromOutside.serviceAddr = l.nodePort(closed.addresses[family], 80)
		flows := []testFlow{fromOutside}
		for _, e := range []endpoint{open, l.remotePods[0], l.router.endpoint, l.mesh.endpoint} {
			for _, protocol := range []identity.Protocol{identity.TCP, identity.UDP, identity.SCTP, protoICMP} {
				flows = append(flows, l.newFlow(e, closed, family, protocol, 80), l.newFlow(closed, e, family, protocol, 80))
			}
		}
		for _, f := range l.findMismatches(flows, func(testFlow) bool { return false }) {
			t.Errorf("%s passes", f)
		}
		others := []testFlow{l.newFlow(open, l.pods[2].endpoint, family, identity.TCP, 80), l.newFlow(l.router.endpoint, open, family, protoICMP, 0)}
		for _, f := range l.findMismatches(others, func(testFlow) bool { return true }) {
			t.Errorf("%s does not pass", f)
		}
		l.enforce(l.cluster(), l.attachments())
		for _, f := range l.findMismatches(flows, func(testFlow) bool { return true }) {
			t.Errorf("%s does not pass once it is opened", f)
		}
		l.enforce(l.cluster(), l.attachments()[1:])
		for _, f := range l.findMismatches(flows, func(testFlow) bool { return false }) {
			t.Errorf("%s passes after it was closed", f)
		}
	})
}

func TestICMPErrorsOfAllowedConnectionsPass(t *testing.T) {
	const closedPort = 9999
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		subject, remote := l.pods[0].endpoint, l.remotePods[0]
		l.enforcePolicies(isolatingPolicy("pod0", policy.Ingress, allowPod("remote0", singlePort(identity.UDP, closedPort))), isolatingPolicy("pod0", policy.Egress, allowPod("remote0", singlePort(identity.UDP, closedPort))))
		for _, f := range []testFlow{l.newFlow(subject, remote, family, identity.UDP, closedPort), l.newFlow(remote, subject, family, identity.UDP, closedPort)} {
			var conn net.Conn
			var err error
			kithtest.InNamespace(t, f.from.ns, func() { conn, err = dialFlow(f, longTimeout) })
			must(t, "dial", err)
			expectRefusal(t, conn, f.String()+": the server's closed port")
			client := conn.LocalAddr().(*net.UDPAddr)
			kithtest.InNamespace(t, f.to.ns, func() { conn, err = net.DialUDP("udp", conn.RemoteAddr().(*net.UDPAddr), client) })
			must(t, "dial in the reply direction", err)
			expectRefusal(t, conn, f.String()+": the client's closed port")
		}
	})
}

// expectRefusal sends a datagram, waits for an ICMP error, and closes conn.
func expectRefusal(t *testing.T, conn net.Conn, sender string) {
	t.Helper()
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(longTimeout))
	_, err := conn.Write([]byte("anybody?"))
	must(t, "write", err)
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("%s: got %v, want a refusal", sender, err)
	}
}

func TestPodsCannotSendRouterOrSpoofedNDPMessages(t *testing.T) {
	const routerSolicitation, advertisement, solicitation, redirect = 133, 134, 135, 137
	l := newLab(t)
	l.enforcePolicies()
	pod := l.pods[0]
	local := netip.MustParseAddr("fe80::ff:fe00:100")
	allNodes := netip.MustParseAddr("ff02::1")
	var conn net.PacketConn
	var err error
	kithtest.InNamespace(t, l.router.ns, func() { conn, err = net.ListenPacket("ip6:ipv6-icmp", "::") })
	must(t, "open raw socket", err)
	defer conn.Close()
	for _, c := range []struct {
		typ    byte
		source netip.Addr
		want   shouldPass
	}{
		// Router solicitations must be dropped too, because the kernel creates a neighbor entry from them.
		{routerSolicitation, local, false}, {routerSolicitation, remoteMeshIPs[1], false},
		{advertisement, local, false}, {advertisement, pod.addresses[1], false}, {redirect, local, false}, {redirect, pod.addresses[1], false},
		{solicitation, local, true}, {solicitation, netip.IPv6Unspecified(), true}, {solicitation, l.pods[1].addresses[1], false},
	} {
		f := testFlow{from: pod.endpoint, to: l.router.endpoint, Flow: policy.Flow{Source: c.source, Destination: allNodes, Protocol: protoICMPv6}}
		target := string(localMeshIPs[1].AsSlice())
		l.inject(pod, icmpPacket(f, c.typ, target).ethernetFrame(pod.mac, net.HardwareAddr{0x33, 0x33, 0, 0, 0, 1}))
		if got := receivesICMPType(conn, c.typ, c.want.timeout()); got != bool(c.want) {
			t.Errorf("ICMPv6 type %d from %s: reaches the node %v, want %v", c.typ, c.source, got, c.want)
		}
	}
}

func receivesICMPType(conn net.PacketConn, typ byte, timeout time.Duration) bool {
	_ = conn.SetReadDeadline(time.Now().Add(timeout))
	for b := make([]byte, 1500); ; {
		n, _, err := conn.ReadFrom(b)
		if err != nil {
			return false
		}
		if n > 0 && b[0] == typ {
			return true
		}
	}
}

func TestPodReachesItselfThroughAService(t *testing.T) {
	const statusDNAT = 1 << 5 // IPS_DST_NAT, the conntrack status bit for DNATed connections
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.startEchoServers()
		pod := l.pods[0].endpoint
		service := netip.AddrPortFrom(parseAddrs("10.96.0.1", "fd96::1")[family], 8000)
		a := l.addForeignChain("service", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, -100)
		a.addDNAT(identity.TCP, service, netip.AddrPortFrom(pod.addresses[family], 80))
		must(t, "make service", a.conn.Flush())
		// kube-proxy masquerades hairpin traffic, because the pod would drop a packet with its own source IP.
		h := l.addForeignChain("hairpin", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, 90)
		h.addRule(append(matchDestination(pod.addresses[family]), &expr.Ct{Key: expr.CtKeySTATUS, Register: 1},
			&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binary.NativeEndian.AppendUint32(nil, statusDNAT), Xor: make([]byte, 4)},
			&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 4)}, &expr.Masq{})...)
		must(t, "make hairpin", h.conn.Flush())
		l.enforcePolicies(isolatingPolicy("pod0", policy.Ingress), isolatingPolicy("pod0", policy.Egress))
		itself := l.newFlow(pod, pod, family, identity.TCP, 80)
		itself.serviceAddr = service
		other := l.newFlow(l.pods[1].endpoint, pod, family, identity.TCP, 80)
		other.serviceAddr = service
		if !l.connects(itself, longTimeout) {
			t.Error("an isolated pod does not reach itself")
		}
		if l.connects(other, shortTimeout) {
			t.Error("another pod reaches the isolated pod through the Service")
		}
		deny := isolatingPolicy("pod0", policy.Ingress, policy.Rule{Action: policy.Deny, AllPeers: true, AllPorts: true})
		deny.Tier = policy.Admin
		deny.Namespace = ""
		deny.Namespaces = labels.Everything()
		l.enforcePolicies(deny)
		if l.connects(itself, shortTimeout) {
			t.Error("a pod reaches itself by a Service, though a ClusterNetworkPolicy denies it")
		}
		if itself.serviceAddr = (netip.AddrPort{}); !l.connects(itself, longTimeout) {
			t.Error("a pod does not reach its own address")
		}
	})
}
