//go:build kernel

package datapathtest

import (
	"encoding/binary"
	"net"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/linux/checksum"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// tooBigPacket returns an ICMP or ICMPv6 packet-too-big error that reports the given MTU.
func tooBigPacket(from, to netip.Addr, quoted ipPacket, mtu int) ipPacket {
	f := testFlow{Flow: policy.Flow{Source: from, Destination: to, Protocol: protoICMP}}
	typ := byte(3)
	if from.Is6() {
		f.Protocol, typ = protoICMPv6, 2
	}
	p := icmpPacket(f, typ, string(quoted.marshal()))
	p.payload[2], p.payload[3] = 0, 0
	binary.BigEndian.PutUint32(p.payload[4:], uint32(mtu))
	if from.Is6() {
		return p.withChecksum(2)
	}
	p.payload[1] = 4
	binary.BigEndian.PutUint16(p.payload[2:], checksum.Of(p.payload))
	return p
}

// withExtraHeader inserts IPv4 options, or an IPv6 extension header of type headerType, before the payload. An IPv6
// fragment header is written with offset 0 and no More Fragments flag, so the packet is still complete.
func (p ipPacket) withExtraHeader(headerType byte) ipPacket {
	if p.source.Is4() {
		return p.withOptions([]byte{1, 1, 1, 0})
	}
	extension := []byte{p.protocol, 0, 1, 4, 0, 0, 0, 0} // PadN option
	if headerType == unix.IPPROTO_FRAGMENT {
		extension = []byte{p.protocol, 0, 0, 0, 0, 0, 0, 9}
	}
	p.protocol, p.payload = headerType, append(extension, p.payload...)
	return p
}

// pathMTULab is a test network for path MTU discovery. Its node has an unconnected UDP socket on the WireGuard port,
// like the socket of kernel WireGuard.
type pathMTULab struct {
	*lab
	compiler *compile.Compiler
	family   int
	// IPs of two peer nodes. targetIP is under test. ICMP errors about controlIP are always accepted, which shows when
	// earlier errors have been processed.
	targetIP, controlIP netip.Addr
}

func newPathMTULab(t *testing.T, family int) *pathMTULab {
	l := newLab(t)
	s := &pathMTULab{lab: l, family: family, targetIP: externalIPs[family], controlIP: externalIPs[2+family]}
	c := l.cluster()
	s.compiler = compiletest.CompilerOf(compiletest.Input{Pods: c.Pods, Namespaces: c.Namespaces, Attachments: l.attachments(), Network: l.network()})
	s.setConfirmedMTUs()
	kithtest.InNamespace(t, l.router.ns, func() {
		conn, err := net.ListenUDP("udp", &net.UDPAddr{Port: 51820})
		must(t, "listen", err)
		t.Cleanup(func() { conn.Close() })
	})
	return s
}

// setConfirmedMTUs replaces the path MTUs that probes have confirmed (ruleset.ConfirmedMTU), and writes the resulting
// rules to the kernel.
func (m *pathMTULab) setConfirmedMTUs(all ...ruleset.ConfirmedMTU) {
	m.Helper()
	m.compiler.SetConfirmedMTUs(all)
	nfttest.Reconcile(m, m.table, m.compiler.Ruleset())
	nfttest.CheckRuleset(m, m.table, m.compiler.Ruleset())
}

// TestForgedICMPTooBigWithExtraHeadersIsIgnored checks that a packet-too-big error below the path MTU that probes have
// confirmed is dropped, even if the error has IPv4 options or IPv6 extension headers.
func TestForgedICMPTooBigWithExtraHeadersIsIgnored(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		s := newPathMTULab(t, family)
		size := 1400
		for _, next := range []byte{unix.IPPROTO_DSTOPTS, unix.IPPROTO_HOPOPTS, unix.IPPROTO_FRAGMENT} {
			for _, confirmed := range []bool{true, false} {
				s.setConfirmedMTUs(ruleset.ConfirmedMTU{Address: s.controlIP, Size: 1280})
				if confirmed {
					s.setConfirmedMTUs(ruleset.ConfirmedMTU{Address: s.targetIP, Size: 1500}, ruleset.ConfirmedMTU{Address: s.controlIP, Size: 1280})
				}
				size--
				s.inject(s.outside, s.frameToRouter(s.outside, tooBigPacket(s.outside.addresses[family], localNodeIPs[family], s.udpPacketToQuote(s.targetIP, 51820), size).withExtraHeader(next)))
				s.waitUntil("the kernel accepts the error about the control address", func() bool {
					s.sendTooBig(s.outside, s.udpPacketToQuote(s.controlIP, 51820), size)
					return s.cachedMTU(s.controlIP) == size
				})
				if got := s.cachedMTU(s.targetIP) == size; got == confirmed {
					t.Errorf("extra header of type %d, MTU confirmed %v: the kernel accepted MTU %d: %v", next, confirmed, size, got)
				}
			}
		}
	})
}

// cachedMTU returns the path MTU that the kernel has cached for an address, or zero.
func (m *pathMTULab) cachedMTU(to netip.Addr) int {
	m.Helper()
	routes, err := m.router.handle.RouteGet(to.AsSlice())
	must(m, "get route", err)
	return routes[0].MTU
}

// sendTooBig sends a packet-too-big error from a host to the node.
func (m *pathMTULab) sendTooBig(by *labHost, quoted ipPacket, size int) {
	m.Helper()
	m.inject(by, m.frameToRouter(by, tooBigPacket(by.addresses[m.family], localNodeIPs[m.family], quoted, size)))
}

// udpPacketToQuote returns a UDP packet from the node's WireGuard port, for an ICMP error to quote.
func (m *pathMTULab) udpPacketToQuote(to netip.Addr, port uint16) ipPacket {
	return udpPacket(testFlow{Flow: policy.Flow{Source: localNodeIPs[m.family], Destination: to, Protocol: identity.UDP, Port: port}}, 51820, "")
}

func (m *pathMTULab) pingPacketToQuote(to netip.Addr) ipPacket {
	f := testFlow{Flow: policy.Flow{Source: localNodeIPs[m.family], Destination: to, Protocol: []identity.Protocol{protoICMP, protoICMPv6}[m.family]}}
	return icmpPacket(f, []byte{8, 128}[m.family], "")
}

// acceptsTooBig sends a packet-too-big error, and reports whether the kernel changed the path MTU of targetIP. To know
// when that error has been processed, it sends a second error that sets the MTU of controlIP to controlMTU, and waits
// for the second error to take effect.
func (m *pathMTULab) acceptsTooBig(by *labHost, quoted ipPacket, size, controlMTU int) bool {
	m.Helper()
	before := m.cachedMTU(m.targetIP)
	m.sendTooBig(by, quoted, size)
	m.waitUntil("the kernel accepts the error about the control address", func() bool {
		m.sendTooBig(m.outside, m.udpPacketToQuote(m.controlIP, 51820), controlMTU)
		return m.cachedMTU(m.controlIP) == controlMTU
	})
	return m.cachedMTU(m.targetIP) != before
}

// TestICMPTooBigBelowConfirmedMTUIsIgnored checks that while probes confirm a path MTU, no ICMP error can lower it,
// whatever packet the error quotes. Errors are accepted again once the confirmation is withdrawn.
func TestICMPTooBigBelowConfirmedMTUIsIgnored(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		s := newPathMTULab(t, family)
		controlMTU := 1450
		for _, confirmed := range []uint16{1500, 1390} {
			s.setConfirmedMTUs(ruleset.ConfirmedMTU{Address: s.targetIP, Size: confirmed}, ruleset.ConfirmedMTU{Address: s.controlIP, Size: 1280})
			for what, quoted := range map[string]ipPacket{
				"the tunnel": s.udpPacketToQuote(s.targetIP, 51820), "an unknown connection": s.udpPacketToQuote(s.targetIP, 9), "a ping": s.pingPacketToQuote(s.targetIP),
			} {
				for _, size := range []int{int(confirmed) - 1, 1280, 576, 1, 0} {
					controlMTU--
					if s.acceptsTooBig(s.outside, quoted, size, controlMTU) {
						t.Fatalf("MTU %d is confirmed: an error about %s with MTU %d changed the cached MTU to %d", confirmed, what, size, s.cachedMTU(s.targetIP))
					}
				}
			}
		}
		controlMTU--
		if !s.acceptsTooBig(s.outside, s.udpPacketToQuote(s.targetIP, 51820), 1390, controlMTU) || s.cachedMTU(s.targetIP) != 1390 {
			t.Errorf("after an error with the confirmed MTU: got cached MTU %d, want 1390", s.cachedMTU(s.targetIP))
		}
		s.setConfirmedMTUs()
		controlMTU--
		if !s.acceptsTooBig(s.outside, s.udpPacketToQuote(s.targetIP, 51820), 1300, controlMTU) || s.cachedMTU(s.targetIP) != 1300 {
			t.Errorf("without a confirmed MTU: got cached MTU %d, want 1300", s.cachedMTU(s.targetIP))
		}
	})
}

// TestDroppedTooBigErrorsAreCounted checks that dropped packet-too-big errors are counted. The agent uses the count to
// decide when to probe the path MTU again.
func TestDroppedTooBigErrorsAreCounted(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		s := newPathMTULab(t, family)
		confirmed := ruleset.ConfirmedMTU{Address: s.targetIP, Size: 1500}
		s.setConfirmedMTUs(confirmed, ruleset.ConfirmedMTU{Address: s.controlIP, Size: 1280})
		count := func() uint64 {
			n, err := nft.ReadDropCounts([]string{confirmed.Chain(), "none"}, nft.Option{NamespaceFD: int(s.router.ns)})
			must(t, "count", err)
			if len(n) != 2 || n["none"] != 0 {
				t.Fatalf("got counts %v, want both chains, with zero for the missing one", n)
			}
			return n[confirmed.Chain()]
		}
		if n := count(); n != 0 {
			t.Errorf("got %d drops before any error, want 0", n)
		}
		s.acceptsTooBig(s.outside, s.udpPacketToQuote(s.targetIP, 51820), 1300, 1450)
		if n := count(); n != 1 {
			t.Errorf("got %d drops, want 1", n)
		}
	})
}

// TestOtherICMPErrorsReachNodeSockets checks that a confirmed path MTU does not block ICMP errors other than
// packet-too-big.
func TestOtherICMPErrorsReachNodeSockets(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		s := newPathMTULab(t, family)
		s.setConfirmedMTUs(ruleset.ConfirmedMTU{Address: s.targetIP, Size: 1500})
		kithtest.InNamespace(t, s.router.ns, func() {
			conn, err := net.DialUDP("udp", nil, &net.UDPAddr{IP: s.targetIP.AsSlice(), Port: 9})
			must(t, "dial", err)
			defer conn.Close()
			s.waitUntil("the error of a closed port arrives", func() bool {
				if _, err := conn.Write([]byte("anybody?")); err != nil {
					return true
				}
				return false
			})
		})
	})
}

// TestDontFragmentIsSetOnlyOnMTUProbes checks that the DF bit is set on WireGuard packets with the ECN codepoint
// ECT(1), which marks path MTU probes, and on no other packets.
//
//kith:guest
func TestDontFragmentIsSetOnlyOnMTUProbes(t *testing.T) {
	s := newPathMTULab(t, 0)
	for name, c := range map[string]struct {
		port, ecn int
		wantDF    bool
	}{
		"a probe": {51821, 1, kithtest.CanSetDontFragment(t)}, "of the tunnel": {51821, 0, false}, "tunnel traffic with ECT(0)": {51821, 2, false},
		"tunnel traffic with CE": {51821, 3, false}, "another port": {5555, 1, false},
	} {
		marker := newMarker()
		frame := s.captureFrame(s.outside.endpoint, marker, longTimeout, func() { s.sendWithECN(c.port, c.ecn, marker) })
		if frame == nil {
			t.Fatalf("%s: nothing arrives", name)
		}
		if header := frame[14:34]; header[6]&0x40 != 0 != c.wantDF || checksum.Of(header) != 0 {
			t.Errorf("%s: want DF %v and a valid checksum, got the header % x", name, c.wantDF, header)
		}
	}
}

// TestFragmentedMTUProbesAreDropped checks that path MTU probes (WireGuard packets with the ECN codepoint ECT(1)) are
// dropped if they arrive fragmented, and that other fragmented packets are delivered.
func TestFragmentedMTUProbesAreDropped(t *testing.T) {
	s := newPathMTULab(t, 0)
	const fits, needsFragments = 1000, 3000
	for name, c := range map[string]struct {
		port      uint16
		ecn, size int
		arrives   bool
	}{
		"a fragmented probe": {51821, 1, needsFragments, false}, "an unfragmented probe": {51821, 1, fits, true}, "fragmented tunnel traffic": {51821, 0, needsFragments, true},
		"fragmented ECT(0)": {51821, 2, needsFragments, true}, "fragmented CE": {51821, 3, needsFragments, true}, "fragmented on another port": {5555, 1, needsFragments, true},
	} {
		to := netip.AddrPortFrom(localNodeIPs[0], c.port)
		receiver := s.bindSocket(s.router.endpoint, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK, to)
		sender := s.bindSocket(s.outside.endpoint, unix.SOCK_DGRAM, netip.AddrPortFrom(s.outside.addresses[0], 0))
		must(t, "allow fragmentation", unix.SetsockoptInt(sender, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DONT))
		must(t, "mark", unix.SetsockoptInt(sender, unix.IPPROTO_IP, unix.IP_TOS, c.ecn))
		got := map[int]bool{}
		for _, size := range []int{c.size, 1} {
			must(t, "send", unix.Sendto(sender, make([]byte, size), 0, toSockaddr(to)))
		}
		s.waitUntil(name+": the expected packets arrive", func() bool {
			n, _ := unix.Read(receiver, make([]byte, needsFragments))
			got[n] = true
			return got[1] && (got[c.size] || !c.arrives)
		})
		if got[c.size] && !c.arrives {
			t.Errorf("%s arrives", name)
		}
		unix.Close(sender)
		unix.Close(receiver)
	}
}

// sendWithECN sends a UDP packet with an ECN codepoint and without the DF bit from a port of the node.
func (m *pathMTULab) sendWithECN(port, ecn int, marker string) {
	m.Helper()
	kithtest.InNamespace(m, m.router.ns, func() {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		must(m, "open socket", err)
		defer unix.Close(fd)
		must(m, "allow fragmentation", unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DONT))
		must(m, "mark", unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_TOS, ecn))
		must(m, "bind", unix.Bind(fd, &unix.SockaddrInet4{Port: port}))
		must(m, "send", unix.Sendto(fd, []byte(marker), 0, &unix.SockaddrInet4{Port: 51820, Addr: m.targetIP.As4()}))
	})
}
