package cluster

import (
	"encoding/binary"
	"fmt"
	"net/netip"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

const ethHeaderLen = 14

// WireGuardClass is the key of WireGuard packets in CaptureReport.Classes.
const WireGuardClass = "WireGuard (UDP 51820 and 51821)"

// packetHeader holds the outer headers of an Ethernet frame.
type packetHeader struct {
	etherType        uint16
	protocol         byte
	src, dst         netip.Addr
	srcPort, dstPort uint16
}

// parseFrame decodes a frame's outer headers. Fields that cannot be decoded stay zero.
func parseFrame(frame []byte) packetHeader {
	if len(frame) < ethHeaderLen {
		return packetHeader{}
	}
	p := packetHeader{etherType: binary.BigEndian.Uint16(frame[12:])}
	b := frame[ethHeaderLen:]
	switch {
	case p.etherType == unix.ETH_P_IP && len(b) >= 20:
		p.protocol = b[9]
		p.src, p.dst = netip.AddrFrom4([4]byte(b[12:16])), netip.AddrFrom4([4]byte(b[16:20]))
		// Only the first fragment has ports.
		if binary.BigEndian.Uint16(b[6:])&0x1fff == 0 {
			p.parsePorts(b[min(len(b), int(b[0]&0x0f)*4):])
		}
	case p.etherType == unix.ETH_P_IPV6 && len(b) >= 40:
		p.protocol = b[6]
		p.src, p.dst = netip.AddrFrom16([16]byte(b[8:24])), netip.AddrFrom16([16]byte(b[24:40]))
		p.parsePorts(b[40:])
	case p.etherType == unix.ETH_P_ARP && len(b) >= 28:
		p.src, p.dst = netip.AddrFrom4([4]byte(b[14:18])), netip.AddrFrom4([4]byte(b[24:28]))
	}
	return p
}

func (p *packetHeader) parsePorts(b []byte) {
	if (p.protocol == unix.IPPROTO_TCP || p.protocol == unix.IPPROTO_UDP || p.protocol == unix.IPPROTO_SCTP) && len(b) >= 4 {
		p.srcPort, p.dstPort = binary.BigEndian.Uint16(b), binary.BigEndian.Uint16(b[2:])
	}
}

func (p packetHeader) String() string {
	return fmt.Sprintf("%s %s -> %s", p.protocolName(), p.formatEndpoint(p.src, p.srcPort), p.formatEndpoint(p.dst, p.dstPort))
}

func (p packetHeader) formatEndpoint(a netip.Addr, port uint16) string {
	if port == 0 {
		return a.String()
	}
	return netip.AddrPortFrom(a, port).String()
}

func (p packetHeader) protocolName() string {
	switch {
	case p.etherType == unix.ETH_P_ARP:
		return "ARP"
	case p.etherType != unix.ETH_P_IP && p.etherType != unix.ETH_P_IPV6:
		return fmt.Sprintf("EtherType %#04x", p.etherType)
	}
	switch p.protocol {
	case unix.IPPROTO_TCP:
		return "TCP"
	case unix.IPPROTO_UDP:
		return "UDP"
	case unix.IPPROTO_SCTP:
		return "SCTP"
	case unix.IPPROTO_ICMP, unix.IPPROTO_ICMPV6:
		return "ICMP"
	}
	return fmt.Sprintf("IP protocol %d", p.protocol)
}

// class returns the packet's key in CaptureReport.Classes: its well-known service, or else its protocol.
func (p packetHeader) class() string {
	name := p.protocolName()
	for _, s := range []struct {
		protocol string
		port     uint16
		class    string
	}{
		{"UDP", 51820, WireGuardClass},
		{"UDP", 51821, WireGuardClass},
		{"UDP", 7950, "gossip (UDP 7950)"},
		{"TCP", 7950, "gossip (TCP 7950)"},
		{"TCP", apiPort, "API server (TCP 6443)"},
		{"TCP", 10250, "kubelet (TCP 10250)"},
		{"UDP", 53, "DNS (UDP 53)"},
	} {
		if name == s.protocol && (p.srcPort == s.port || p.dstPort == s.port) {
			return s.class
		}
	}
	if name == "TCP" || name == "UDP" || name == "SCTP" {
		return "other " + name
	}
	return name
}

func acceptAllFilter() []bpf.Instruction { return []bpf.Instruction{bpf.RetConstant{Val: snapLen}} }

// podIPFilter returns a BPF filter for frames whose outer IPv4, IPv6 or ARP header has a source or destination in one
// of the prefixes.
func podIPFilter(prefixes []netip.Prefix) []bpf.Instruction {
	var program []bpf.Instruction
	for _, p := range prefixes {
		if p.Addr().Is4() {
			program = append(program, acceptPrefix(unix.ETH_P_IP, ethHeaderLen+12, p)...)
			program = append(program, acceptPrefix(unix.ETH_P_IP, ethHeaderLen+16, p)...)
			program = append(program, acceptPrefix(unix.ETH_P_ARP, ethHeaderLen+14, p)...)
			program = append(program, acceptPrefix(unix.ETH_P_ARP, ethHeaderLen+24, p)...)
			continue
		}
		program = append(program, acceptPrefix(unix.ETH_P_IPV6, ethHeaderLen+8, p)...)
		program = append(program, acceptPrefix(unix.ETH_P_IPV6, ethHeaderLen+24, p)...)
	}
	return append(program, bpf.RetConstant{Val: 0})
}

// acceptPrefix returns BPF instructions that accept a frame of the given EtherType if the address at offset is in p,
// and otherwise fall through.
func acceptPrefix(etherType, offset uint32, p netip.Prefix) []bpf.Instruction {
	addr := p.Masked().Addr().AsSlice()
	var words []bpf.Instruction
	for bits := p.Bits(); bits > 0; bits -= 32 {
		i := (p.Bits() - bits) / 8
		mask := ^uint32(0) << (32 - min(bits, 32))
		words = append(words,
			bpf.LoadAbsolute{Off: offset + uint32(i), Size: 4},
			bpf.ALUOpConstant{Op: bpf.ALUOpAnd, Val: mask},
			bpf.JumpIf{Cond: bpf.JumpEqual, Val: binary.BigEndian.Uint32(addr[i:])})
	}
	for i := 2; i < len(words); i += 3 {
		j := words[i].(bpf.JumpIf)
		j.SkipFalse = uint8(len(words) - i)
		words[i] = j
	}
	program := []bpf.Instruction{
		bpf.LoadAbsolute{Off: 12, Size: 2},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: etherType, SkipFalse: uint8(len(words) + 1)},
	}
	return append(append(program, words...), bpf.RetConstant{Val: snapLen})
}
