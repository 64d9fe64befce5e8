package netwalk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
)

const (
	// legacyTablePrefix keeps the tables of iptables-legacy apart from the nftables tables of the same names.
	legacyTablePrefix = "legacy\x00"

	// The layout of struct xt_entry_match and struct xt_entry_target, which start with their size.
	offsetExtensionName, offsetExtensionRevision, offsetExtensionData = 2, 31, 32

	legacyDropVerdict   = -verdictDrop - 1
	legacyReturnVerdict = -5 // XT_RETURN
)

// legacyLayout describes struct ipt_entry or struct ip6t_entry.
type legacyLayout struct {
	size, addressSize             int
	protocolAt, flagsAt, targetAt int // invflags follows flags, and next_offset follows target_offset
	sourceInPacket                int // the offset of the source in the IP header
	gotoFlag, fragmentFlag        uint8
}

func legacyLayoutOf(family uint8) legacyLayout {
	if family == unix.AF_INET6 {
		return legacyLayout{size: 168, addressSize: 16, protocolAt: 128, flagsAt: 131, targetAt: 140, sourceInPacket: 8, gotoFlag: 4}
	}
	return legacyLayout{size: 112, addressSize: 4, protocolAt: 80, flagsAt: 82, targetAt: 88, sourceInPacket: 12, gotoFlag: 2, fragmentFlag: 1}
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

// legacyChain is a chain whose rules are converted only when they are read. kube-proxy has a chain for each endpoint,
// and a check visits few of them.
type legacyChain struct {
	layout  legacyLayout
	entries []legacyEntry
	chainAt map[uint32]string // the names of the table's chains, by the offset of their first entry
}

// rules converts the chain to the form that iptables-nft gives it. A rule's handle is its number in the chain.
func (c *legacyChain) rules(name nftObject) []Rule {
	rules := make([]Rule, len(c.entries))
	for i, e := range c.entries {
		rules[i] = Rule{nfnetlink.Rule{Handle: uint64(i + 1), Expressions: c.layout.expressions(e, c.chainAt)}, name}
	}
	return rules
}

// addLegacyTables adds the chains of iptables-legacy.
func (k *kernelReader) addLegacyTables() error {
	tables, err := readLegacyTables(k.family)
	if err != nil {
		return err
	}
	k.legacyChains = map[nftObject]*legacyChain{}
	for _, t := range tables {
		if err := k.addLegacyTable(t); err != nil {
			return fmt.Errorf("table %s: %w", t.name, err)
		}
	}
	return nil
}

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
	priority := map[string]int32{"raw": -300, "mangle": -150, "nat": -100, "security": 50}[t.name]
	for _, e := range entries {
		if name, starts := chainAt[e.offset]; starts {
			chain.name = name
			k.legacyChains[chain] = &legacyChain{layout: layout, chainAt: chainAt}
		}
		if hook, isPolicy := hookOfPolicy[e.offset]; isPolicy {
			k.addBaseChain(baseChain{nftObject: chain, hook: hook, priority: priority, isNAT: t.name == "nat", policyDrop: e.verdict() == legacyDropVerdict})
		} else if c := k.legacyChains[chain]; c != nil && extensionName(e.target) != "ERROR" {
			c.entries = append(c.entries, e)
		}
	}
	return nil
}

func (l legacyLayout) expressions(e legacyEntry, chainAt map[uint32]string) (all []nfnetlink.Expression) {
	all = l.headerConditions(e.header)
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

// headerConditions converts a struct ipt_ip or ip6t_ip6, which ip_packet_match in ip_tables.c evaluates.
func (l legacyLayout) headerConditions(h cStruct) (all []nfnetlink.Expression) {
	const invertIn, invertOut, invertSource, invertDestination, invertFragment, invertProtocol = 0x01, 0x02, 0x08, 0x10, 0x20, 0x40
	compare := func(load expr.Any, value, mask []byte, invert uint8) {
		op := expr.CmpOpEq
		if h.u8(l.flagsAt+1)&invert != 0 {
			op = expr.CmpOpNeq
		} else if slices.Max(mask) == 0 {
			return
		}
		masked := &expr.Bitwise{SourceRegister: 1, DestRegister: 1, Mask: mask, Xor: make([]byte, len(mask))}
		for i := range value {
			value[i] &= mask[i]
		}
		for _, x := range []expr.Any{load, masked, &expr.Cmp{Op: op, Register: 1, Data: value}} {
			encoded, _ := expr.Marshal(0, x) // fails only for attributes of 64 KiB
			all = append(all, nfnetlink.ParseExpression(encoded))
		}
	}
	ipHeader := func(offset, size int) expr.Any {
		return &expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: uint32(offset), Len: uint32(size), DestRegister: 1}
	}
	// Two addresses are followed by their two masks, and so are two interface names.
	size := l.addressSize
	address := func(i int) []byte { return h.field(i*size, size) }
	name := func(i int) []byte { return h.field(4*size+i*unix.IFNAMSIZ, unix.IFNAMSIZ) }
	compare(ipHeader(l.sourceInPacket, size), address(0), address(2), invertSource)
	compare(ipHeader(l.sourceInPacket+size, size), address(1), address(3), invertDestination)
	compare(&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1}, name(0), name(2), invertIn)
	compare(&expr.Meta{Key: expr.MetaKeyOIFNAME, Register: 1}, name(1), name(3), invertOut)
	if protocol := h.u16(l.protocolAt); protocol != 0 {
		compare(&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, []byte{byte(protocol)}, []byte{0xff}, invertProtocol)
	}
	if h.u8(l.flagsAt)&l.fragmentFlag != 0 { // no simulated packet is a fragment, so any nonzero offset gives the same result
		compare(ipHeader(6, 2), []byte{0, 1}, []byte{0x1f, 0xff}, invertFragment)
	}
	return all
}
