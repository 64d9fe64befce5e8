package tcpprobe

import (
	"encoding/binary"
	"fmt"
	"net/netip"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

const (
	// maxAnswerLen fits a segment with all TCP options and no data.
	maxAnswerLen = ipv6HeaderLen + 60
	// maxFilterKeys limits the filter's cost per packet. A conditional jump skips at most 255 instructions.
	maxFilterKeys = 250
)

// answerFilter returns a socket filter that passes the answers of the given connections, and little else of a busy
// link's traffic. It compares ports or, for too many connections, addresses. If those are too many as well, it passes
// every short TCP segment.
func answerFilter(all []Connection) []bpf.Instruction {
	ports := func(c Connection) uint32 { return uint32(c.Local.Port())<<16 | uint32(c.Remote.Port()) }
	if keys, fit := filterKeys(all, ports); fit {
		return append(shortSegments(loadWord(ipv4HeaderLen), loadWord(ipv6HeaderLen)), passKeys(keys)...)
	}
	addresses := func(c Connection) uint32 { return lastWord(c.Local.Addr()) ^ lastWord(c.Remote.Addr()) }
	if keys, fit := filterKeys(all, addresses); fit {
		return append(shortSegments(xorWords(12, 16), xorWords(20, 36)), passKeys(keys)...)
	}
	return append(shortSegments(nil, nil), bpf.RetConstant{Val: maxAnswerLen})
}

func filterKeys(all []Connection, keyOf func(Connection) uint32) (keys map[uint32]bool, fit bool) {
	keys = map[uint32]bool{}
	for _, c := range all {
		if keys[keyOf(c)] = true; len(keys) > maxFilterKeys {
			return nil, false
		}
	}
	return keys, true
}

func lastWord(a netip.Addr) uint32 {
	b := a.As16()
	return binary.BigEndian.Uint32(b[12:])
}

func loadWord(offset uint32) []bpf.Instruction {
	return []bpf.Instruction{bpf.LoadAbsolute{Off: offset, Size: 4}}
}

func xorWords(first, second uint32) []bpf.Instruction {
	return append(loadWord(first), bpf.TAX{}, bpf.LoadAbsolute{Off: second, Size: 4}, bpf.ALUOpX{Op: bpf.ALUOpXor})
}

// shortSegments returns instructions that drop all packets but short TCP segments, and then run those for the packet's
// IP family.
func shortSegments(ipv4, ipv6 []bpf.Instruction) []bpf.Instruction {
	drop := bpf.RetConstant{}
	requireTCP := func(protocolAt uint32) []bpf.Instruction {
		return []bpf.Instruction{bpf.LoadAbsolute{Off: protocolAt, Size: 1}, bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.IPPROTO_TCP, SkipTrue: 1}, drop}
	}
	ipv6 = append(requireTCP(6), ipv6...)
	ipv4 = append(append(requireTCP(9), ipv4...), bpf.Jump{Skip: uint32(len(ipv6))})
	program := []bpf.Instruction{
		bpf.LoadExtension{Num: bpf.ExtLen}, bpf.JumpIf{Cond: bpf.JumpLessOrEqual, Val: maxAnswerLen, SkipTrue: 1}, drop,
		bpf.LoadAbsolute{Size: 1}, bpf.JumpIf{Cond: bpf.JumpGreaterOrEqual, Val: 6 << 4, SkipTrue: uint8(len(ipv4))},
	}
	return append(append(program, ipv4...), ipv6...)
}

// passKeys returns instructions that pass a packet if the accumulator has one of the keys.
func passKeys(keys map[uint32]bool) (program []bpf.Instruction) {
	for key := range keys {
		program = append(program, bpf.JumpIf{Cond: bpf.JumpEqual, Val: key, SkipTrue: uint8(len(keys) - len(program))})
	}
	return append(program, bpf.RetConstant{}, bpf.RetConstant{Val: maxAnswerLen})
}

func attachFilter(fd int, program []bpf.Instruction) error {
	raw, err := bpf.Assemble(program)
	if err != nil {
		return fmt.Errorf("assemble a socket filter: %w", err)
	}
	filter := make([]unix.SockFilter, len(raw))
	for i, r := range raw {
		filter[i] = unix.SockFilter{Code: r.Op, Jt: r.Jt, Jf: r.Jf, K: r.K}
	}
	return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
}
