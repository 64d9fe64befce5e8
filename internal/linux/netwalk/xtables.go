package netwalk

import "golang.org/x/sys/unix"

// xtExtension identifies an iptables match or target in a rule. Its parameters are a struct from the
// kernel's uapi headers, whose layout depends on the revision.
type xtExtension struct {
	name     string
	revision uint32
}

func (e *ruleEval) evalXTMatch(name string, revision uint32, info cStruct) {
	matches := true
	switch (xtExtension{name, revision}) {
	case xtExtension{"comment", 0}:
	case xtExtension{"tcp", 0}:
		const invert = 11 // field offset in struct xt_tcp
		matches = e.matchTCPFlags(info) && e.matchPorts(info, info.u8(invert))
	case xtExtension{"udp", 0}:
		const invert = 8 // field offset in struct xt_udp
		matches = e.matchPorts(info, info.u8(invert))
	case xtExtension{"multiport", 1}:
		matches = e.matchMultiport(info)
	case xtExtension{"icmp", 0}, xtExtension{"icmp6", 0}:
		// three field offsets in struct ipt_icmp, and the type that matches any ICMP message
		const kind, firstCode, invert, anyKind = 0, 1, 3, 0xff
		echo := info.u8(kind) == e.packet.transportHeader(e.Protocol)[0] && info.u8(firstCode) == 0
		matches = (echo || info.u8(kind) == anyKind) != (info.u8(invert) != 0)
	case xtExtension{"mark", 1}:
		matches = matchMark(info, e.packet.mark)
	case xtExtension{"connmark", 1}:
		matches = e.hasConntrackEntry() && matchMark(info, e.connMark)
	case xtExtension{"addrtype", 1}:
		matches = e.matchAddressTypes(info, e.kernel.addressType(e.packet.source.Addr()), e.kernel.addressType(e.packet.destination.Addr()))
	case xtExtension{"conntrack", 2}, xtExtension{"conntrack", 3}:
		matches = e.matchConntrack(info)
	case xtExtension{"recent", 0}, xtExtension{"recent", 1}:
		// kube-proxy's session affinity uses --set, which always matches. Other commands depend on earlier packets.
		const command, invert, set = 8, 9, 1 << 1 // two field offsets in struct xt_recent_mtinfo, and XT_RECENT_SET
		e.uncertain = e.uncertain || info.u8(command) != set || info.u8(invert) != 0
	case xtExtension{"pkttype", 0}:
		const kind, invert = 0, 4 // field offsets in struct xt_pkttype_info
		matches = (info.u32(kind) == uint32(e.metaValue(unix.NFT_META_PKTTYPE)[0])) != (info.u32(invert) != 0)
	case xtExtension{"rt", 0}:
		matches = false // the packet has no IPv6 routing header
	case xtExtension{"rpfilter", 0}:
		matches = e.matchRPFilter(info.u8(0))
	default:
		e.uncertain = true
	}
	if !matches {
		e.markNoMatch()
	}
}

func matchMark(info cStruct, mark uint32) bool {
	const value, mask, invert = 0, 4, 8 // field offsets in struct xt_mark_mtinfo1
	return (mark&info.u32(mask) == info.u32(value)) != (info.u8(invert) != 0)
}

// matchPorts evaluates the source and destination port ranges at the start of struct xt_tcp and struct xt_udp.
func (e *ruleEval) matchPorts(info cStruct, invert uint8) bool {
	for i, port := range []uint16{e.packet.source.Port(), e.packet.destination.Port()} {
		if inside := info.u16(4*i) <= port && port <= info.u16(4*i+2); inside == (invert&(1<<i) != 0) {
			return false
		}
	}
	return true
}

func (e *ruleEval) matchTCPFlags(info cStruct) bool {
	// four field offsets in struct xt_tcp, and the bit XT_TCP_INV_FLAGS
	const option, mask, flags, invert, invertFlags = 8, 9, 10, 11, 1 << 2
	e.uncertain = e.uncertain || info.u8(option) != 0
	equal := e.packet.phase.tcpFlags()&info.u8(mask) == info.u8(flags)
	return equal != (info.u8(invert)&invertFlags != 0)
}

func (e *ruleEval) matchMultiport(info cStruct) bool {
	const direction, count, ports, isRange, invert = 0, 1, 2, 32, 47 // field offsets in struct xt_multiport_v1
	const onlySource, onlyDestination = 0, 1
	source, destination, listed := e.packet.source.Port(), e.packet.destination.Port(), false
	for i := 0; i < int(info.u8(count)); i++ {
		first := info.u16(ports + 2*i)
		if info.u8(isRange+i) != 0 {
			i++
		}
		last := info.u16(ports + 2*i)
		hasSource := info.u8(direction) != onlyDestination && first <= source && source <= last
		hasDestination := info.u8(direction) != onlySource && first <= destination && destination <= last
		listed = listed || hasSource || hasDestination
	}
	return listed != (info.u8(invert) != 0)
}

func (e *ruleEval) matchAddressTypes(info cStruct, source, destination uint8) bool {
	// a field offset in struct xt_addrtype_info_v1, and the flags XT_ADDRTYPE_LIMIT_IFACE_IN and _OUT
	const flags, limitedToInterface = 4, 1<<2 | 1<<3
	if info.u32(flags)&limitedToInterface != 0 {
		e.uncertain = true
		return true
	}
	for i, kind := range []uint8{source, destination} {
		if kinds := info.u16(2 * i); kinds != 0 && (kinds&(1<<kind) != 0) == (info.u32(flags)&(1<<i) != 0) {
			return false
		}
	}
	return true
}

// matchConntrack evaluates the --ctstate option of the conntrack match. Other options make the rule uncertain.
func (e *ruleEval) matchConntrack(info cStruct) bool {
	// field offsets in struct xt_conntrack_mtinfo2 and xt_conntrack_mtinfo3
	const options, invert, states = 146, 148, 150
	const byState, stateAlias = 1 << 0, 1 << 13
	e.uncertain = e.uncertain || info.u16(options)&^(byState|stateAlias) != 0
	// Convert to iptables' state mask, in which the bits for SNAT, DNAT and untracked are two positions higher than in
	// nftables.
	state := e.conntrackState()&^stateUntracked | e.conntrackState()&stateUntracked<<2
	if e.hasConntrackEntry() {
		state |= e.conntrackStatus() & (statusSNAT | statusDNAT) << 2
	}
	return info.u16(options)&byState == 0 || (uint32(info.u16(states))&state != 0) != (info.u16(invert)&byState != 0)
}

func (e *ruleEval) evalXTTarget(name string, revision uint32, info cStruct) {
	switch name {
	case "LOG", "NFLOG", "TRACE", "AUDIT", "TCPMSS", "CHECKSUM", "CLASSIFY":
	case "REJECT":
		e.setVerdict(verdictDrop)
	case "REDIRECT", "TPROXY":
		e.reportRedirect()
	case "NOTRACK":
		e.applyNotrack()
	case "CT":
		// two field offsets in struct xt_ct_target_info, and the flags XT_CT_NOTRACK and XT_CT_NOTRACK_ALIAS
		const flags, zone, notrack = 0, 2, 1<<0 | 1<<1
		if info.u16(zone) != 0 {
			e.reportUnsupported("a conntrack zone")
		} else if info.u16(flags)&notrack != 0 {
			e.applyNotrack()
		}
	case "MARK":
		const value, mask = 0, 4 // field offsets in struct xt_mark_tginfo2
		e.setMark(&e.packet.mark, nativeEndian32(e.packet.mark&^info.u32(mask)^info.u32(value)))
	case "DNAT":
		e.evalDNATTarget(revision, info)
	default:
		e.reportUnsupported("the iptables target " + name)
	}
}

// natRangeOffsets returns the field offsets in the data of a DNAT target.
func natRangeOffsets(revision uint32) (flags, firstAddress, firstPort int) {
	if revision == 0 {
		return 4, 8, 16 // struct nf_nat_ipv4_multi_range_compat
	}
	return 0, 4, 36 // struct nf_nat_range
}

func (e *ruleEval) evalDNATTarget(revision uint32, info cStruct) {
	flags, firstAddress, firstPort := natRangeOffsets(revision)
	address, port := e.packet.destination.Addr().AsSlice(), bigEndian16(e.packet.destination.Port())
	if info.u32(flags)&unix.NF_NAT_RANGE_MAP_IPS != 0 {
		address = info.field(firstAddress, len(address))
	}
	if info.u32(flags)&unix.NF_NAT_RANGE_PROTO_SPECIFIED != 0 {
		port = info.field(firstPort, len(port))
	}
	e.applyDNAT(address, port)
}
