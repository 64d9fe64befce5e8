package tcpprobe

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

const (
	// maxResponseLen fits a segment with all TCP options and no data.
	maxResponseLen = ipv6HeaderLen + 60
	// maxFilterKeys limits the filter's cost per packet. A conditional jump skips at most 255 instructions.
	maxFilterKeys = 250
	// maxFieldRanges gives a filter of ranges about the same length: two instructions per range, for four fields.
	maxFieldRanges = 32
)

// Filter selects the responses of a set of connections, and little else of a busy link's traffic. Its size is bounded,
// so Add takes constant time. The zero Filter selects nothing.
//
// A Filter compares pairs of ports or, for too many connections, pairs of addresses. If those are too many as well, it
// requires each address and each port to lie in a few ranges. Connections that end together have a pod or a port in
// common, which keeps at least one of these fields narrow.
//
// The caller ignores the other segments that pass.
type Filter struct {
	size                    int
	portPairs, addressPairs keySet
	fields                  [4]rangeSet // the source and destination IP, and the source and destination port
}

// Len returns the number of calls of Add.
func (f *Filter) Len() int { return f.size }

// Add makes the Filter select the responses of a connection.
func (f *Filter) Add(c Connection) {
	fromIP, toIP := lastWord(c.Local.Addr()), lastWord(c.Remote.Addr())
	fromPort, toPort := uint32(c.Local.Port()), uint32(c.Remote.Port())
	f.size++
	f.portPairs.add(fromPort<<16 | toPort)
	f.addressPairs.add(fromIP ^ toIP)
	for i, value := range [...]uint32{fromIP, toIP, fromPort, toPort} {
		f.fields[i].add(value)
	}
}

func (f *Filter) program() []bpf.Instruction {
	switch {
	case !f.portPairs.hasOverflowed():
		return append(shortSegments(loadWord(ipv4HeaderLen), loadWord(ipv6HeaderLen)), passKeys(f.portPairs)...)
	case !f.addressPairs.hasOverflowed():
		return append(shortSegments(xorWords(12, 16), xorWords(20, 36)), passKeys(f.addressPairs)...)
	}
	program := shortSegments(storeFields(12, 16, ipv4HeaderLen), storeFields(20, 36, ipv6HeaderLen))
	for i, ranges := range f.fields {
		program = append(program, bpf.LoadScratch{Dst: bpf.RegA, N: i})
		program = append(program, requireRanges(ranges)...)
	}
	return append(program, bpf.RetConstant{Val: maxResponseLen})
}

// keySet is a sorted set, which stops growing once it has overflowed.
type keySet []uint32

func (s *keySet) hasOverflowed() bool { return len(*s) > maxFilterKeys }

func (s *keySet) add(key uint32) {
	if i, found := slices.BinarySearch(*s, key); !found && !s.hasOverflowed() {
		*s = slices.Insert(*s, i, key)
	}
}

type valueRange struct{ first, last uint32 }

// rangeSet is a sorted list of at most maxFieldRanges disjoint ranges.
type rangeSet []valueRange

// add covers a value. If that takes one range too many, it merges the two ranges that are closest to each other.
func (s *rangeSet) add(value uint32) {
	all := *s
	at := slices.IndexFunc(all, func(r valueRange) bool { return value <= r.last })
	if at < 0 {
		at = len(all)
	} else if all[at].first <= value {
		return
	}
	all = slices.Insert(all, at, valueRange{value, value})
	if len(all) > maxFieldRanges {
		gapAfter := func(i int) uint32 { return all[i+1].first - all[i].last }
		closest := 0
		for i := range len(all) - 1 {
			if gapAfter(i) < gapAfter(closest) {
				closest = i
			}
		}
		all[closest].last = all[closest+1].last
		all = slices.Delete(all, closest+1, closest+2)
	}
	*s = all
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

// storeFields returns instructions that copy a packet's fields to the scratch memory, in the order of Filter.fields.
func storeFields(fromIPAt, toIPAt, portsAt uint32) (program []bpf.Instruction) {
	for i, load := range []bpf.LoadAbsolute{{Off: fromIPAt, Size: 4}, {Off: toIPAt, Size: 4}, {Off: portsAt, Size: 2}, {Off: portsAt + 2, Size: 2}} {
		program = append(program, load, bpf.StoreScratch{Src: bpf.RegA, N: i})
	}
	return program
}

// requireRanges returns instructions that drop a packet unless the accumulator lies in one of the ranges.
func requireRanges(ranges rangeSet) (program []bpf.Instruction) {
	for i, r := range ranges {
		laterRangesLen := uint8(2 * (len(ranges) - 1 - i))
		program = append(program,
			bpf.JumpIf{Cond: bpf.JumpLessThan, Val: r.first, SkipTrue: laterRangesLen + 1},
			bpf.JumpIf{Cond: bpf.JumpLessOrEqual, Val: r.last, SkipTrue: laterRangesLen + 1})
	}
	return append(program, bpf.RetConstant{})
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
		bpf.LoadExtension{Num: bpf.ExtLen}, bpf.JumpIf{Cond: bpf.JumpLessOrEqual, Val: maxResponseLen, SkipTrue: 1}, drop,
		bpf.LoadAbsolute{Size: 1}, bpf.JumpIf{Cond: bpf.JumpGreaterOrEqual, Val: 6 << 4, SkipTrue: uint8(len(ipv4))},
	}
	return append(append(program, ipv4...), ipv6...)
}

// passKeys returns instructions that pass a packet if the accumulator has one of the keys.
func passKeys(keys keySet) (program []bpf.Instruction) {
	for _, key := range keys {
		program = append(program, bpf.JumpIf{Cond: bpf.JumpEqual, Val: key, SkipTrue: uint8(len(keys) - len(program))})
	}
	return append(program, bpf.RetConstant{}, bpf.RetConstant{Val: maxResponseLen})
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
