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

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/linux/checksum"
	"github.com/kithnet/kith/policy"
)

// icmpErrorPacket returns an ICMP destination-unreachable error that quotes a packet, followed by marker.
func icmpErrorPacket(from, to netip.Addr, quoted ipPacket, marker string) ipPacket {
	f := testFlow{Flow: policy.Flow{Source: from, Destination: to, Protocol: protoICMP}}
	typ := byte(3)
	if from.Is6() {
		f.Protocol, typ = protoICMPv6, 1
	}
	p := icmpPacket(f, typ, string(quoted.marshal())+marker)
	clear(p.payload[4:8])
	p.payload[2], p.payload[3] = 0, 0
	if from.Is6() {
		return p.withChecksum(2)
	}
	s := checksum.Of(p.payload)
	p.payload[2], p.payload[3] = byte(s>>8), byte(s)
	return p
}

// trackedConn is a connection that the router's conntrack has seen in both directions. It holds one request and one
// reply packet, for ICMP errors to quote.
type trackedConn struct {
	request, reply ipPacket
}

func (l *lab) establishUDP(f testFlow, port uint16) trackedConn {
	l.Helper()
	c := trackedConn{request: udpPacket(f, port, "there"), reply: udpPacket(testFlow{Flow: policy.Flow{Source: f.Destination, Destination: f.Source, Port: port}}, f.Port, "back")}
	for _, p := range []struct {
		from, to endpoint
		ipPacket
	}{{f.from, f.to, c.request}, {f.to, f.from, c.reply}} {
		marker := newMarker()
		from := l.hostOf(p.from)
		p.payload = append(p.payload[:8:8], marker...)
		p.payload[4], p.payload[5], p.payload[6], p.payload[7] = 0, byte(len(p.payload)), 0, 0
		if !l.capturesMarker(p.to, marker, longTimeout, func() { l.inject(from, l.frameToRouter(from, p.ipPacket.withChecksum(6))) }) {
			l.Fatalf("%s does not pass", f)
		}
	}
	return c
}

// TestICMPErrorsPassOnlyFromEndpointsOrRouters checks that an ICMP error that quotes a connection passes only if its
// sender is an endpoint of that connection or a possible router on its path. Any other sender could use the error's
// payload to bypass all policies.
func TestICMPErrorsPassOnlyFromEndpointsOrRouters(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		subject, other, third, remote := l.pods[0], l.pods[1], l.pods[2], l.remotePods[0]
		l.enforcePolicies(isolatingPolicy("pod0", policy.Ingress, allowPod("remote0")), isolatingPolicy("pod0", policy.Egress, allowPod("remote0")))
		own := l.establishUDP(l.newFlow(subject.endpoint, remote, family, identity.UDP, 80), 1234)
		free := l.establishUDP(l.newFlow(other.endpoint, l.remotePods[1], family, identity.UDP, 80), 1235)
		unknown := own
		unknown.request = udpPacket(l.newFlow(subject.endpoint, remote, family, identity.UDP, 81), 99, "")
		a := func(e endpoint) netip.Addr { return e.addresses[family] }
		for name, c := range map[string]struct {
			from, to endpoint
			source   netip.Addr
			quoted   ipPacket
			want     shouldPass
		}{
			"a pod to an isolated pod":                               {other.endpoint, subject.endpoint, a(other.endpoint), own.request, false},
			"an isolated pod to a pod":                               {subject.endpoint, other.endpoint, a(subject.endpoint), free.request, false},
			"a pod that poses as a router":                           {third.endpoint, l.remotePods[1], a(third.endpoint), free.reply, false},
			"a pod about an unknown connection":                      {third.endpoint, subject.endpoint, a(third.endpoint), unknown.request, false},
			"a pod to an unisolated pod about an unknown connection": {third.endpoint, other.endpoint, a(third.endpoint), udpPacket(l.newFlow(other.endpoint, remote, family, identity.UDP, 82), 98, ""), false},
			"an external host about a mesh connection":               {l.outside.endpoint, subject.endpoint, a(l.outside.endpoint), own.request, false},
			"the server":        {remote, subject.endpoint, a(remote), own.request, true},
			"the client":        {subject.endpoint, remote, a(subject.endpoint), own.reply, true},
			"the server's node": {l.mesh.endpoint, subject.endpoint, a(l.mesh.endpoint), own.request, true},
		} {
			marker := newMarker()
			from := l.hostOf(c.from)
			frame := l.frameToRouter(from, icmpErrorPacket(c.source, a(c.to), c.quoted, marker))
			if got := l.capturesMarker(c.to, marker, c.want.timeout(), func() { l.inject(from, frame) }); got != bool(c.want) {
				t.Errorf("%s: passes %v, want %v", name, got, c.want)
			}
		}
	})
}

// TestICMPErrorsOfDeniedConnectionsAreDropped checks that an ICMP error gets the verdict of the connection that it
// quotes. Otherwise the endpoints of a newly denied connection could keep exchanging data inside ICMP errors.
func TestICMPErrorsOfDeniedConnectionsAreDropped(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		local, near, far, remote := l.pods[0].endpoint, l.pods[1].endpoint, l.pods[2].endpoint, l.remotePods[0]
		allow := func(peer string, number uint16) []policy.Policy {
			return []policy.Policy{
				isolatingPolicy("pod0", policy.Ingress, allowPod(peer, singlePort(identity.UDP, number))), isolatingPolicy("pod0", policy.Egress, allowPod(peer, singlePort(identity.UDP, number))),
			}
		}
		tests := []struct {
			name, peer string
			from, to   endpoint
		}{
			{"out, to another node", "remote0", local, remote}, {"in, from another node", "remote0", remote, local},
			{"out, on the node", "pod1", local, near}, {"in, on the node", "pod2", far, local},
		}
		for i, tt := range tests {
			number := uint16(80 + i)
			l.enforcePolicies(allow(tt.peer, number)...)
			c := l.establishUDP(l.newFlow(tt.from, tt.to, family, identity.UDP, number), uint16(1234+i))
			checkError := func(from, to endpoint, quoted ipPacket, want shouldPass) {
				t.Helper()
				marker := newMarker()
				place := l.hostOf(from)
				frame := l.frameToRouter(place, icmpErrorPacket(from.addresses[family], to.addresses[family], quoted, marker))
				if got := l.capturesMarker(to, marker, want.timeout(), func() { l.inject(place, frame) }); got != bool(want) {
					t.Errorf("%s: an error from %s passes %v, want %v", tt.name, from.name, got, want)
				}
			}
			checkError(tt.to, tt.from, c.request, true)
			checkError(tt.from, tt.to, c.reply, true)
			l.enforcePolicies(allow(tt.peer, number+1000)...)
			checkError(tt.to, tt.from, c.request, false)
			checkError(tt.from, tt.to, c.reply, false)
		}
	})
}

// TestICMPErrorsAreDeliveredThroughNAT checks that an error from an external router reaches a masqueraded pod, and that
// a pod's port-unreachable error reaches a NodePort client.
func TestICMPErrorsAreDeliveredThroughNAT(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.addNodePorts()
		allowAll := policy.Rule{AllPeers: true, AllPorts: true}
		l.enforcePolicies(isolatingPolicy("pod0", policy.Ingress, allowAll), isolatingPolicy("pod0", policy.Egress, allowAll))
		pod := l.pods[0]
		marker := newMarker()
		f := l.newFlow(pod.endpoint, l.outside.endpoint, family, identity.UDP, 9)
		left := l.captureFrame(l.outside.endpoint, marker, longTimeout, func() { l.inject(pod, l.frameToRouter(pod, udpPacket(f, 1234, marker))) })
		if left == nil {
			t.Fatal("the pod's packet did not reach the external host")
		}
		port := binary.BigEndian.Uint16(left[14+[]int{20, 40}[family]:]) // the source port after masquerading
		seen := f
		seen.Source = localNodeIPs[family]
		router := externalIPs[2+family]
		marker = newMarker()
		frame := l.frameToRouter(l.outside, icmpErrorPacket(router, localNodeIPs[family], udpPacket(seen, port, marker[:0]), marker))
		if !l.capturesMarker(pod.endpoint, marker, longTimeout, func() { l.inject(l.outside, frame) }) {
			t.Error("a router's error does not arrive")
		}
		in := l.newFlow(l.outside.endpoint, pod.endpoint, family, identity.UDP, 80)
		in.serviceAddr = l.nodePort(pod.addresses[family], 80)
		var conn net.Conn
		var err error
		kithtest.InNamespace(t, in.from.ns, func() { conn, err = dialFlow(in, longTimeout) })
		must(t, "dial", err)
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(longTimeout))
		_, err = conn.Write([]byte("anybody?"))
		must(t, "write", err)
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("no error from the closed port behind a node port: %v", err)
		}
	})
}

// TestPodsCannotSendICMPErrorsAboutNodeConnections checks that the node drops a pod's ICMP error about a connection
// that the pod is not part of. Such an error could lower the tunnel's path MTU for all pods.
func TestPodsCannotSendICMPErrorsAboutNodeConnections(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.enforcePolicies()
		pod := l.pods[0]
		f := l.newFlow(l.router.endpoint, l.outside.endpoint, family, identity.UDP, 51820)
		f.Source = localNodeIPs[family]
		marker := newMarker()
		tunnelPacket := udpPacket(f, 51820, marker)
		if !l.capturesMarker(l.outside.endpoint, marker, longTimeout, func() { l.sendRaw(f, tunnelPacket.payload) }) {
			t.Fatal("the node does not reach outside")
		}
		unknown := f
		unknown.Port = 51821
		own := testFlow{from: l.router.endpoint, to: pod.endpoint, Flow: policy.Flow{Source: localMeshIPs[family], Destination: pod.addresses[family], Protocol: identity.UDP, Port: 9}}
		marker = newMarker()
		podPacket := udpPacket(own, 1234, marker)
		if !l.capturesMarker(pod.endpoint, marker, longTimeout, func() { l.sendRaw(own, podPacket.payload) }) {
			t.Fatal("the node does not reach its pod")
		}
		protocol := []identity.Protocol{protoICMP, protoICMPv6}[family]
		for name, c := range map[string]struct {
			quoted ipPacket
			to     netip.Addr
			want   shouldPass
		}{
			"about the tunnel":                 {tunnelPacket, localNodeIPs[family], false},
			"about an unknown connection":      {udpPacket(unknown, 51821, ""), localNodeIPs[family], false},
			"about the connection to this pod": {podPacket, localMeshIPs[family], true},
		} {
			marker := newMarker()
			frame := l.frameToRouter(pod, icmpErrorPacket(pod.addresses[family], c.to, c.quoted, marker))
			to := testFlow{from: pod.endpoint, to: l.router.endpoint, Flow: policy.Flow{Source: pod.addresses[family], Destination: c.to, Protocol: protocol}}
			if got := l.deliversToNode(to, marker, c.want.timeout(), func() { l.inject(pod, frame) }); got != bool(c.want) {
				t.Errorf("an error %s: arrives %v, want %v", name, got, c.want)
			}
		}
	})
}
