//go:build kernel

package agent

import (
	"context"
	"encoding/binary"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/linux/checksum"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/overlay/probe"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/ruleset"
)

// pathMTULab is two nodes that probe the path between them. The first node's rules enforce the confirmed path MTU.
type pathMTULab struct {
	*tunnelLab
	probers  [2]*probe.Prober
	compiler *compile.Compiler
	trackers [2]*engine.PathTracker
	pathMTURecorder
}

// pathMTURecorder is a fake engine.PMTURules. It keeps the confirmed MTUs until the test loads them into the kernel.
type pathMTURecorder struct{ confirmedMTUs []ruleset.ConfirmedMTU }

func (*pathMTURecorder) ConfirmedMTUs(context.Context) []engine.ConfirmedMTU { return nil }
func (*pathMTURecorder) ICMPDropCounts([]engine.ConfirmedMTU) (map[engine.ConfirmedMTU]uint64, error) {
	return nil, nil
}
func (r *pathMTURecorder) SetConfirmedMTUs(all []engine.ConfirmedMTU) {
	r.confirmedMTUs = nil
	for _, proof := range all {
		r.confirmedMTUs = append(r.confirmedMTUs, ruleset.ConfirmedMTU(proof))
	}
}

func newPathMTULab(t *testing.T, family int) *pathMTULab {
	t.Helper()
	p := &pathMTULab{tunnelLab: newTunnelLabOver(t, wireGuardMode(t), family)}
	network := p.compilerNetwork()
	network.Ports = compile.Ports{WireGuard: 51820, Probe: 7947}
	p.compiler = compiletest.CompilerOf(compiletest.Input{Network: network})
	for i := range p.nodes {
		p.probers[i] = probe.New(7947, path.Config{
			Interval: 500 * time.Millisecond, Timeout: 2 * time.Second, MTUCheckInterval: time.Second, MTURaiseInterval: time.Minute, RecreateAfter: tunnelTimeout,
		})
		n, rules := p.nodes[i], []engine.PMTURules{&p.pathMTURecorder, &pathMTURecorder{}}[i]
		p.trackers[i] = &engine.PathTracker{
			Log: slog.New(slog.DiscardHandler), Mesh: func() overlay.Mesh { return n.mesh }, Members: func() []overlay.Member { return nil },
			Peers: n.device, UnderlayMTU: n.device.UnderlayMTUFunc(tunnelUnderlayMTU), Prober: p.probers[i], Rules: rules,
		}
		p.trackPaths(i)
		go func() { _ = p.probers[i].Run(t.Context()) }()
	}
	return p
}

// trackPaths runs node i's path tracker once, as an agent does every few seconds. The tracker passes the kernel's path
// MTU to the prober, and the MTU that probes have confirmed to the nftables rules.
func (p *pathMTULab) trackPaths(i int) {
	p.Helper()
	n := p.nodes[i]
	mustDo(p, "track paths", n.do(func() error { return p.trackers[i].Track(p.Context()) }))
	if i == 0 {
		p.compiler.SetConfirmedMTUs(p.confirmedMTUs)
		mustDo(p, "load rules", n.loadRuleset(p.Context(), p.compiler.Ruleset()))
	}
}

func (p *pathMTULab) underlayAddr(number int) netip.Addr { return underlayAddrs(number)[p.family] }

// kernelPathMTU returns the path MTU to an address according to the first node's kernel.
func (p *pathMTULab) kernelPathMTU(to netip.Addr) (size int) {
	p.Helper()
	mustDo(p, "read the path MTU", p.nodes[0].do(func() (err error) {
		_, size, err = p.nodes[0].device.UnderlayMTUFunc(9000)(netip.AddrPortFrom(to, 51820))
		return err
	}))
	return size
}

// forgeTooBig injects an ICMP error that reports the path MTU size for the first node's WireGuard packets to an
// address. It then waits until the kernel has processed that error, by sending a second error (with the MTU
// barrierSize) about an unused address and waiting for the second error to take effect.
func (p *pathMTULab) forgeTooBig(to netip.Addr, size, barrierSize int) {
	p.Helper()
	unusedAddr := p.underlayAddr(9)
	p.injectFrame(p.tooBigFrame(to, size))
	p.waitUntil("the kernel accepts the path MTU of an unused address", func() bool {
		p.injectFrame(p.tooBigFrame(unusedAddr, barrierSize))
		return p.kernelPathMTU(unusedAddr) == barrierSize
	})
}

// tooBigFrame returns the Ethernet frame of an ICMP "fragmentation needed" or ICMPv6 "packet too big" error.
func (p *pathMTULab) tooBigFrame(to netip.Addr, size int) []byte {
	p.Helper()
	var mac net.HardwareAddr
	mustDo(p, "find the underlay link", p.nodes[0].do(func() error {
		link, err := netlink.LinkByName("eth0")
		if err == nil {
			mac = link.Attrs().HardwareAddr
		}
		return err
	}))
	own, router := p.underlayAddr(1), p.underlayAddr(99)
	udp := []byte{0xca, 0x6c, 0xca, 0x6c, 5, 180, 0, 0}
	ether := slices.Concat(mac, []byte{2, 0, 0, 0, 0, 0x99})
	if own.Is4() {
		icmp := binary.BigEndian.AppendUint32([]byte{3, 4, 0, 0}, uint32(size))
		icmp = slices.Concat(icmp, ipHeader(own, to, 17, 1480), udp)
		binary.BigEndian.PutUint16(icmp[2:], checksum.Of(icmp))
		return slices.Concat(ether, []byte{8, 0}, ipHeader(router, own, 1, len(icmp)), icmp)
	}
	icmp := binary.BigEndian.AppendUint32([]byte{2, 0, 0, 0}, uint32(size))
	icmp = slices.Concat(icmp, ipHeader(own, to, 17, 1460), udp)
	pseudo := slices.Concat(router.AsSlice(), own.AsSlice(), []byte{0, 0, 0, byte(len(icmp)), 0, 0, 0, 58}, icmp)
	binary.BigEndian.PutUint16(icmp[2:], checksum.Of(pseudo))
	return slices.Concat(ether, []byte{0x86, 0xdd}, ipHeader(router, own, 58, len(icmp)), icmp)
}

func ipHeader(from, to netip.Addr, protocol byte, size int) []byte {
	if from.Is6() {
		h := binary.BigEndian.AppendUint16([]byte{0x60, 0, 0, 0}, uint16(size))
		return slices.Concat(h, []byte{protocol, 64}, from.AsSlice(), to.AsSlice())
	}
	h := slices.Concat([]byte{0x45, 0, 0, 0, 0, 1, 0x40, 0, 64, protocol, 0, 0}, from.AsSlice(), to.AsSlice())
	binary.BigEndian.PutUint16(h[2:], uint16(20+size))
	binary.BigEndian.PutUint16(h[10:], checksum.Of(h))
	return h
}

// injectFrame sends a raw Ethernet frame from the second node's end of the underlay link.
func (p *pathMTULab) injectFrame(frame []byte) {
	p.Helper()
	mustDo(p, "inject", p.nodes[1].do(func() error {
		link, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		return unix.Sendto(fd, frame, 0, &unix.SockaddrLinklayer{Ifindex: link.Attrs().Index})
	}))
}

// fragmentCount counts the fragments that the first node has created, plus the packets that it failed to fragment.
func (p *pathMTULab) fragmentCount() (count int) {
	p.Helper()
	mustDo(p, "count fragments", p.nodes[0].do(func() error {
		six, err := os.ReadFile("/proc/thread-self/net/snmp6")
		if err != nil {
			return err
		}
		four, err := os.ReadFile("/proc/thread-self/net/snmp")
		if err != nil {
			return err
		}
		for line := range strings.Lines(string(six)) {
			if f := strings.Fields(line); f[0] == "Ip6FragCreates" || f[0] == "Ip6FragFails" {
				n, _ := strconv.Atoi(f[1])
				count += n
			}
		}
		lines := strings.Split(string(four), "\n")
		values := strings.Fields(lines[1])
		for i, name := range strings.Fields(lines[0]) {
			if name == "FragCreates" || name == "FragFails" {
				n, _ := strconv.Atoi(values[i])
				count += n
			}
		}
		return nil
	}))
	return count
}

// awaitFullSizePacket returns the next packet of the underlay's full MTU that reaches the second node.
func (p *pathMTULab) awaitFullSizePacket() []byte {
	p.Helper()
	fd := p.openUnderlayCapture([]uint16{unix.ETH_P_IP, unix.ETH_P_IPV6}[p.family])
	defer unix.Close(fd)
	b := make([]byte, 2048)
	var full []byte
	p.waitUntil("a full-size packet arrives", func() bool {
		n, _, err := unix.Recvfrom(fd, b, 0)
		full = b[:max(n, 0)]
		return err == nil && n == tunnelUnderlayMTU
	})
	return full
}

// TestForgedICMPDoesNotLowerConfirmedPathMTU checks that forged ICMP errors do not lower the tunnel's path MTU once
// unfragmented probes have confirmed it, and that the kernel accepts ICMP errors again when no path MTU is confirmed.
//
//kith:guest
func TestForgedICMPDoesNotLowerConfirmedPathMTU(t *testing.T) {
	for family, name := range []string{"IPv4", "IPv6"} {
		t.Run(name, func(t *testing.T) {
			p := newPathMTULab(t, family)
			other := p.underlayAddr(2)
			wantConfirmed := []ruleset.ConfirmedMTU{{Address: other, Size: tunnelUnderlayMTU}}
			isConfirmed := func() bool { p.trackPaths(0); p.trackPaths(1); return slices.Equal(p.confirmedMTUs, wantConfirmed) }
			p.waitUntil("the full path MTU is confirmed", isConfirmed)
			if full := p.awaitFullSizePacket(); family == 0 && full[6]&0x40 == 0 && (full[1]&3 != 1 || kithtest.CanSetDontFragment(t)) {
				t.Errorf("got a probe that routers may fragment, want DF, or the ECN mark where rules cannot set DF: % x", full[:20])
			}
			before := p.fragmentCount()
			for n, size := range []int{1499, 1300, 1280, 576} {
				p.forgeTooBig(other, size, 1450-n)
				if got := p.kernelPathMTU(other); got != tunnelUnderlayMTU {
					t.Errorf("after a forged MTU of %d: got path MTU %d, want it unchanged", size, got)
				}
			}
			forged := time.Now()
			p.waitUntil("a probe sent after the forged errors arrives unfragmented", func() bool {
				return isConfirmed() && p.probers[0].Paths()[0].ConfirmedAt.After(forged)
			})
			if got := p.fragmentCount(); got != before {
				t.Errorf("got %d fragmented or unsent packets, want none", got-before)
			}
			p.compiler.SetConfirmedMTUs(nil)
			mustDo(t, "load rules", p.nodes[0].loadRuleset(t.Context(), p.compiler.Ruleset()))
			p.forgeTooBig(other, 1400, 1440)
			if got := p.kernelPathMTU(other); got != 1400 {
				t.Errorf("without a confirmed MTU: got path MTU %d, want 1400", got)
			}
		})
	}
}
