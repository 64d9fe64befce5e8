//go:build kernel

package datapathtest

import (
	"net/netip"
	"testing"

	"github.com/google/nftables"

	"github.com/kithnet/kith/identity"
)

// deliversFirstPacket injects a UDP packet or a TCP SYN, and reports whether it arrives at the flow's destination.
func (l *lab) deliversFirstPacket(f testFlow, want shouldPass) bool {
	l.Helper()
	marker := newMarker()
	pkt := udpPacket(f, 40000, marker)
	if f.Protocol == identity.TCP {
		pkt = tcpPacket(f, 40000, tcpSYN, marker)
	}
	from := l.hostOf(f.from)
	send := func() { l.inject(from, l.frameToRouter(from, pkt)) }
	if f.to.ns == l.router.ns {
		f.Destination = netip.IPv6Unspecified()
		if f.Source.Is4() {
			f.Destination = netip.IPv4Unspecified()
		}
		return l.deliversToNode(f, marker, want.timeout(), send)
	}
	return l.capturesMarker(f.to, marker, want.timeout(), send)
}

// TestPodsCannotReachMeshPorts checks that pods cannot reach the nodes' gossip, WireGuard, probe and announcement
// ports, either directly or through a Service, even if no policy denies the traffic. Other ports of nodes, and the same
// ports of other hosts, stay reachable.
func TestPodsCannotReachMeshPorts(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.addAddress(l.outside, "eth0", hostPrefix(remoteNodeIPs[family]))
		l.addNeighbor(l.router, underlayLink, remoteNodeIPs[family], l.outside.mac)
		byService := parseAddrs("10.96.0.1", "fd96::1")[family]
		a := l.addForeignChain("services", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, -100)
		for i, to := range []netip.AddrPort{netip.AddrPortFrom(remoteNodeIPs[family], 7946), netip.AddrPortFrom(localNodeIPs[family], 7946), netip.AddrPortFrom(remoteNodeIPs[family], 53)} {
			for _, from := range []netip.Addr{byService, localNodeIPs[family]} {
				a.addDNAT(identity.UDP, netip.AddrPortFrom(from, uint16(8000+i)), to)
			}
		}
		must(t, "make services", a.conn.Flush())
		l.enforcePolicies()
		pod, remote, outside := l.pods[0].endpoint, l.remotePods[0], l.outside.endpoint
		for _, c := range []struct {
			name     string
			from, to endpoint
			address  netip.Addr
			protocol identity.Protocol
			ports    []uint16
			want     shouldPass
		}{
			{"pod to its node", pod, l.router.endpoint, localNodeIPs[family], identity.UDP, []uint16{7946, 51820, 51821}, false},
			{"pod to its node", pod, l.router.endpoint, localNodeIPs[family], identity.TCP, []uint16{7946}, false},
			{"pod to its node's mesh address", pod, l.router.endpoint, localMeshIPs[family], identity.UDP, []uint16{7947, 7948}, false},
			{"pod to another node", pod, outside, remoteNodeIPs[family], identity.UDP, []uint16{7946, 51821}, false},
			{"pod to another node", pod, outside, remoteNodeIPs[family], identity.TCP, []uint16{7946}, false},
			{"pod to another node's mesh address", pod, l.mesh.endpoint, remoteMeshIPs[family], identity.UDP, []uint16{7947, 7948}, false},
			{"pod by a Service", pod, outside, byService, identity.UDP, []uint16{8000}, false},
			{"pod by a Service to its node", pod, l.router.endpoint, byService, identity.UDP, []uint16{8001}, false},
			{"external host by a node port", outside, l.router.endpoint, localNodeIPs[family], identity.UDP, []uint16{8001}, false},
			{"remote pod", remote, l.router.endpoint, localMeshIPs[family], identity.UDP, []uint16{7947, 7948}, false},
			{"pod to other ports of its node", pod, l.router.endpoint, localNodeIPs[family], identity.UDP, []uint16{7945, 53}, true},
			{"pod to other ports of another node", pod, outside, remoteNodeIPs[family], identity.TCP, []uint16{10250, 7947}, true},
			{"pod by a Service to another port", pod, outside, byService, identity.UDP, []uint16{8002}, true},
			{"pod to a pod", pod, l.pods[1].endpoint, l.pods[1].addresses[family], identity.UDP, []uint16{7946, 7948}, true},
			{"pod to an external host", pod, outside, externalIPs[family], identity.UDP, []uint16{51820}, true},
			{"another node in the mesh", l.mesh.endpoint, l.router.endpoint, localMeshIPs[family], identity.UDP, []uint16{7947, 7948}, true},
			{"external host to the node", outside, l.router.endpoint, localNodeIPs[family], identity.UDP, []uint16{7946, 51820}, true},
			{"remote pod to other ports", remote, l.router.endpoint, localMeshIPs[family], identity.UDP, []uint16{9100}, true},
		} {
			for _, port := range c.ports {
				f := l.newFlow(c.from, c.to, family, c.protocol, port)
				f.Destination = c.address
				if got := l.deliversFirstPacket(f, c.want); got != bool(c.want) {
					t.Errorf("%s, %s port %d: arrives %v, want %v", c.name, c.protocol, port, got, c.want)
				}
			}
		}
	})
}

// TestPodsCannotReachNodeLoopback checks that a pod's packets to 127.0.0.0/8 are dropped even with route_localnet,
// which kube-proxy may set.
func TestPodsCannotReachNodeLoopback(t *testing.T) {
	l := newLab(t)
	l.enforcePolicies()
	l.setSysctls(l.router, "1", "ipv4/conf/all/route_localnet")
	pod := l.pods[0].endpoint
	for address, want := range map[string]shouldPass{"127.0.0.1": false, "127.1.2.3": false, localNodeIPs[0].String(): true} {
		f := l.newFlow(pod, l.router.endpoint, 0, identity.UDP, 10249)
		f.Destination = netip.MustParseAddr(address)
		if got := l.deliversFirstPacket(f, want); got != bool(want) {
			t.Errorf("%s: arrives %v, want %v", address, got, want)
		}
	}
	// A port that a container runtime publishes on the node's loopback must be reachable only from the node.
	server := l.pods[1].endpoint
	a := l.addForeignChain("runtime", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, -100)
	for _, address := range []string{"127.0.0.1", "10.96.0.77"} {
		a.addDNAT(identity.UDP, netip.AddrPortFrom(netip.MustParseAddr(address), 80), netip.AddrPortFrom(server.addresses[0], 80))
	}
	must(t, "publish", a.conn.Flush())
	for address, want := range map[string]shouldPass{"127.0.0.1": false, "10.96.0.77": true} {
		f := l.newFlow(pod, server, 0, identity.UDP, 80)
		f.Destination = netip.MustParseAddr(address)
		if got := l.deliversFirstPacket(f, want); got != bool(want) {
			t.Errorf("%s, published: arrives %v, want %v", address, got, want)
		}
	}
}

// TestSourceRoutedPacketsAreDropped checks that the node forwards no source-routed packet, with which a pod could
// present one destination to the policies and reach another.
func TestSourceRoutedPacketsAreDropped(t *testing.T) {
	l := newLab(t)
	l.enforcePolicies()
	pod, to := l.pods[0], l.pods[1].endpoint
	for name, kind := range map[string]byte{"loose": 131, "strict": 137, "no option": 1} {
		marker := newMarker()
		p := udpPacket(l.newFlow(pod.endpoint, to, 0, identity.UDP, 80), 1234, marker)
		want := shouldPass(kind == 1)
		if !want {
			p.destination = localNodeIPs[0]
		}
		options := append([]byte{kind, 7, 4}, to.addresses[0].AsSlice()...)
		if kind == 1 {
			options = []byte{1, 1, 1, 1, 1, 1, 1}
		}
		frame := l.frameToRouter(pod, p.withOptions(append(options, 0)))
		if got := l.capturesMarker(to, marker, want.timeout(), func() { l.inject(pod, frame) }); got != bool(want) {
			t.Errorf("%s source route: arrives %v, want %v", name, got, want)
		}
	}
	for _, typ := range []byte{0, 2, 3, 4} {
		marker := newMarker()
		p := udpPacket(l.newFlow(pod.endpoint, to, 1, identity.UDP, 80), 1234, marker)
		header := append([]byte{p.protocol, 2, typ, 1, 0, 0, 0, 0}, to.addresses[1].AsSlice()...)
		p.destination = localNodeIPs[1]
		p.protocol = 43
		p.payload = append(header, p.payload...)
		if l.capturesMarker(to, marker, shortTimeout, func() { l.inject(pod, l.frameToRouter(pod, p)) }) {
			t.Errorf("routing header of type %d: arrives", typ)
		}
	}
}

// TestFragmentsCannotReachMeshPorts checks that a fragmented packet is filtered as a whole, although its second
// fragment has no port.
func TestFragmentsCannotReachMeshPorts(t *testing.T) {
	l := newLab(t)
	l.enforcePolicies()
	pod := l.pods[0]
	for port, want := range map[uint16]shouldPass{7946: false, 7945: true} {
		f := l.newFlow(pod.endpoint, l.router.endpoint, 0, identity.UDP, port)
		f.Destination = localNodeIPs[0]
		marker := newMarker()
		whole := udpPacket(f, 40001, "padding-to-eight"+marker)
		first, second := whole, whole
		first.payload, second.payload = whole.payload[:24], whole.payload[24:]
		got := l.deliversToNode(f, marker, want.timeout(), func() {
			l.inject(pod, l.frameToRouter(pod, first.withFragmentOffset(0x2000)))
			l.inject(pod, l.frameToRouter(pod, second.withFragmentOffset(24/8)))
		})
		if got != bool(want) {
			t.Errorf("fragments to port %d: arrive %v, want %v", port, got, want)
		}
	}
}
