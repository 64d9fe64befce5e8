package netwalk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/nfnetlink"
)

const (
	// legacyTablePrefix keeps the tables of iptables-legacy apart from the nftables tables of the same names.
	legacyTablePrefix = "legacy\x00"
	// legacyHeader names an expression that nftables lacks. Its operand is a struct ipt_ip or ip6t_ip6.
	legacyHeader = "legacy header"

	// The layout of struct xt_entry_match and struct xt_entry_target, which start with their size.
	offsetExtensionName, offsetExtensionRevision, offsetExtensionData = 2, 31, 32

	legacyDropVerdict   = -verdictDrop - 1
	legacyReturnVerdict = -5 // XT_RETURN
)

// legacyLayout describes struct ipt_entry or struct ip6t_entry.
type legacyLayout struct {
	size, addressSize             int
	protocolAt, flagsAt, targetAt int // invflags follows flags, and next_offset follows target_offset
	gotoFlag                      uint8
}

func legacyLayoutOf(family uint8) legacyLayout {
	if family == unix.AF_INET6 {
		return legacyLayout{size: 168, addressSize: 16, protocolAt: 128, flagsAt: 131, targetAt: 140, gotoFlag: 4}
	}
	return legacyLayout{size: 112, addressSize: 4, protocolAt: 80, flagsAt: 82, targetAt: 88, gotoFlag: 2}
}

// legacyEntry is a rule, the policy of a built-in chain, or the head of a user-defined chain.
type legacyEntry struct {
	offset, end    uint32
	header, target cStruct
	matches        []cStruct
}

func (e legacyEntry) verdict() int32 { return int32(e.target.u32(offsetExtensionData)) }

func extensionName(x cStruct) string {
	return unix.ByteSliceToString(x[offsetExtensionName:offsetExtensionRevision])
}

// split parses the entries of a table.
func (l legacyLayout) split(table cStruct) (entries []legacyEntry, err error) {
	for offset := 0; offset < len(table); {
		rest := table[offset:]
		target, next := int(rest.u16(l.targetAt)), int(rest.u16(l.targetAt+2))
		if target < l.size || target+offsetExtensionData > next || next > len(rest) {
			return nil, errors.New("an entry has an invalid size")
		}
		e := legacyEntry{offset: uint32(offset), end: uint32(offset + next), header: rest[:l.flagsAt+2], target: rest[target:next]}
		for matches := rest[l.size:target]; len(matches) > 0; {
			size := int(matches.u16(0))
			if size < offsetExtensionData || size > len(matches) {
				return nil, errors.New("a match has an invalid size")
			}
			e.matches, matches = append(e.matches, matches[:size]), matches[size:]
		}
		entries, offset = append(entries, e), offset+next
	}
	return entries, nil
}

// addLegacyFilters adds the chains of the iptables-legacy tables that can drop packets.
func (k *kernelReader) addLegacyFilters() error {
	tables, err := readLegacyTables(k.family, "nat")
	if err != nil {
		return err
	}
	k.rulesByChain = cache[nftObject, []rule]{}
	for _, t := range tables {
		if err := k.addLegacyTable(t); err != nil {
			return fmt.Errorf("table %s: %w", t.name, err)
		}
	}
	return nil
}

// addLegacyTable converts a table to the form that iptables-nft gives it. A rule's handle is its number in its chain.
func (k *kernelReader) addLegacyTable(t legacyTable) error {
	layout := legacyLayoutOf(k.family)
	entries, err := layout.split(t.entries[offsetEntries:])
	if err != nil {
		return err
	}
	chainAt, hookOfPolicy := map[uint32]string{}, map[uint32]uint32{} // by the offset of an entry
	for hook, name := range []string{"PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING"} {
		if t.info.u32(offsetValidHooks)&(1<<hook) != 0 {
			chainAt[t.info.u32(offsetHookEntries+4*hook)] = name
			hookOfPolicy[t.info.u32(offsetHookPolicies+4*hook)] = uint32(hook)
		}
	}
	for _, e := range entries {
		if extensionName(e.target) == "ERROR" {
			chainAt[e.end] = unix.ByteSliceToString(e.target[offsetExtensionData:])
		}
	}
	chain := nftObject{family: k.family, table: legacyTablePrefix + t.name}
	priority := map[string]int32{"raw": -300, "mangle": -150, "security": 50}[t.name]
	for _, e := range entries {
		if name, starts := chainAt[e.offset]; starts {
			chain.name = name
			k.rulesByChain[chain] = nil
		}
		if hook, isPolicy := hookOfPolicy[e.offset]; isPolicy {
			c := baseChain{nftObject: chain, hook: hook, priority: priority, policyDrop: e.verdict() == legacyDropVerdict}
			at, _ := slices.BinarySearchFunc(k.chainsByHook[hook], priority, baseChain.comparePriority)
			k.chainsByHook[hook] = slices.Insert(k.chainsByHook[hook], at, c)
		} else if extensionName(e.target) != "ERROR" {
			r := nfnetlink.Rule{Handle: uint64(len(k.rulesByChain[chain]) + 1), Expressions: layout.expressions(e, chainAt)}
			k.rulesByChain[chain] = append(k.rulesByChain[chain], rule{r, chain})
		}
	}
	return nil
}

func (l legacyLayout) expressions(e legacyEntry, chainAt map[uint32]string) (all []nfnetlink.Expression) {
	if slices.Max(e.header) != 0 {
		all = append(all, nfnetlink.Expression{Name: legacyHeader, Attributes: nfnetlink.Attributes(e.header)})
	}
	for _, match := range e.matches {
		all = append(all, extensionExpression("match", match))
	}
	if extensionName(e.target) != "" {
		return append(all, extensionExpression("target", e.target))
	}
	code, chain := int32(unix.NFT_JUMP), chainAt[uint32(e.verdict())]
	switch {
	case e.verdict() == legacyReturnVerdict:
		code = unix.NFT_RETURN
	case e.verdict() < 0:
		code = -e.verdict() - 1
	case chain == "": // a rule without a target jumps to the next rule
		return all
	case e.header.u8(l.flagsAt)&l.gotoFlag != 0:
		code = unix.NFT_GOTO
	}
	v := slices.Concat(encodeAttribute(unix.NFTA_VERDICT_CODE, bigEndian32(uint32(code))), encodeAttribute(unix.NFTA_VERDICT_CHAIN, []byte(chain)))
	return append(all, nfnetlink.Expression{Name: "immediate", Attributes: encodeAttribute(unix.NFTA_IMMEDIATE_DATA, encodeAttribute(unix.NFTA_DATA_VERDICT, v))})
}

// extensionExpression converts a match or a target. Both kinds use the same attribute numbers.
func extensionExpression(kind string, x cStruct) nfnetlink.Expression {
	return nfnetlink.Expression{Name: kind, Attributes: slices.Concat(
		encodeAttribute(unix.NFTA_MATCH_NAME, []byte(extensionName(x))),
		encodeAttribute(unix.NFTA_MATCH_REV, bigEndian32(uint32(x.u8(offsetExtensionRevision)))),
		encodeAttribute(unix.NFTA_MATCH_INFO, x[offsetExtensionData:]),
	)}
}

func encodeAttribute(kind uint16, value []byte) []byte {
	size := unix.NLA_HDRLEN + len(value)
	header := binary.NativeEndian.AppendUint16(binary.NativeEndian.AppendUint16(nil, uint16(size)), kind)
	return zeroPadded(append(header, value...), (size+unix.NLA_ALIGNTO-1)&^(unix.NLA_ALIGNTO-1))
}

// evalLegacyHeader evaluates the addresses, interfaces and protocol of a rule, like ip_packet_match in ip_tables.c.
func (e *ruleEval) evalLegacyHeader(h cStruct) {
	const invertIn, invertOut, invertSource, invertDestination, invertFragment, invertProtocol = 0x01, 0x02, 0x08, 0x10, 0x20, 0x40
	const fragmentFlag = 1 // IPT_F_FRAG
	l := legacyLayoutOf(e.kernel.family)
	require := func(holds bool, invert uint8) {
		if holds == (h.u8(l.flagsAt+1)&invert != 0) {
			e.markNoMatch()
		}
	}
	// Two addresses are followed by their two masks, and so are two interface names.
	equals := func(at int, value []byte) bool {
		for i, b := range value {
			if (b^h[at+i])&h[at+2*len(value)+i] != 0 {
				return false
			}
		}
		return true
	}
	require(equals(0, e.packet.source.Addr().AsSlice()), invertSource)
	require(equals(l.addressSize, e.packet.destination.Addr().AsSlice()), invertDestination)
	require(equals(4*l.addressSize, e.metaValue(unix.NFT_META_IIFNAME)), invertIn)
	require(equals(4*l.addressSize+unix.IFNAMSIZ, e.metaValue(unix.NFT_META_OIFNAME)), invertOut)
	if protocol := h.u16(l.protocolAt); protocol != 0 {
		require(protocol == uint16(e.Protocol), invertProtocol)
	}
	if e.kernel.family == unix.AF_INET && h.u8(l.flagsAt)&fragmentFlag != 0 {
		require(false, invertFragment)
	}
}
