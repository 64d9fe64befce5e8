package netwalk

import "golang.org/x/sys/unix"

// xtExtension identifies an iptables match or target in an iptables-nft rule. Its parameters are a struct from the
// kernel's uapi headers, whose layout depends on the revision.
type extension struct {
	name     string
	revision uint32
}

func (e *evaluation) match(name string, revision uint32, info cStruct) {
	holds := true
	switch (extension{name, revision}) {
	case extension{"comment", 0}:
	case extension{"tcp", 0}:
		holds = e.matchTCP(info)
	case extension{"udp", 0}:
		const invert = 8 // struct xt_udp
		holds = e.matchPorts(info, info.u8(invert))
	case extension{"multiport", 1}:
		holds = e.matchMultiport(info)
	case extension{"icmp", 0}, extension{"icmp6", 0}:
		const kind, firstCode, invert, anyKind = 0, 1, 3, 0xff // struct ipt_icmp
		echo := info.u8(kind) == e.packet.transportHeader(e.Protocol)[0] && info.u8(firstCode) == 0
		holds = (echo || info.u8(kind) == anyKind) != (info.u8(invert) != 0)
	case extension{"mark", 1}:
		holds = matchMark(info, e.packet.mark)
	case extension{"connmark", 1}:
		holds = e.tracked() && matchMark(info, e.connMark)
	case extension{"addrtype", 1}:
		holds = e.matchAddressType(info)
	case extension{"conntrack", 2}, extension{"conntrack", 3}:
		holds = e.matchConntrack(info)
	default:
		e.uncertain = true
	}
	if !holds {
		e.mismatch()
	}
}

func matchMark(info cStruct, mark uint32) bool {
	const value, mask, invert = 0, 4, 8 // struct xt_mark_mtinfo1
	return (mark&info.u32(mask) == info.u32(value)) != (info.u8(invert) != 0)
}

// matchPorts evaluates the two port ranges with which xt_tcp and xt_udp begin.
func (e *evaluation) matchPorts(info cStruct, invert uint8) bool {
	for i, port := range []uint16{e.packet.source.Port(), e.packet.destination.Port()} {
		if inside := info.u16(4*i) <= port && port <= info.u16(4*i+2); inside == (invert&(1<<i) != 0) {
			return false
		}
	}
	return true
}

func (e *evaluation) matchTCP(info cStruct) bool {
	const option, mask, flags, invert, invertFlags = 8, 9, 10, 11, 1 << 2 // struct xt_tcp
	e.uncertain = e.uncertain || info.u8(option) != 0
	equal := e.packet.phase.tcpFlags()&info.u8(mask) == info.u8(flags)
	return e.matchPorts(info, info.u8(invert)) && equal != (info.u8(invert)&invertFlags != 0)
}

func (e *evaluation) matchMultiport(info cStruct) bool {
	const which, count, ports, isRange, invert = 0, 1, 2, 32, 47 // struct xt_multiport_v1
	const onlySource, onlyDestination = 0, 1
	source, destination, listed := e.packet.source.Port(), e.packet.destination.Port(), false
	for i := 0; i < int(info.u8(count)); i++ {
		first := info.u16(ports + 2*i)
		if info.u8(isRange+i) != 0 {
			i++
		}
		last := info.u16(ports + 2*i)
		listed = listed || info.u8(which) != onlyDestination && first <= source && source <= last ||
			info.u8(which) != onlySource && first <= destination && destination <= last
	}
	return listed != (info.u8(invert) != 0)
}

func (e *evaluation) matchAddressType(info cStruct) bool {
	const flags, limitedToInterface = 4, 1<<2 | 1<<3 // struct xt_addrtype_info_v1
	if info.u32(flags)&limitedToInterface != 0 {
		e.uncertain = true
		return true
	}
	for i, kind := range []uint8{e.kernel.addressType(e.packet.source.Addr()), e.kernel.addressType(e.packet.destination.Addr())} {
		if kinds := info.u16(2 * i); kinds != 0 && (kinds&(1<<kind) != 0) == (info.u32(flags)&(1<<i) != 0) {
			return false
		}
	}
	return true
}

// matchConntrack evaluates the --ctstate option of the conntrack match. Other options make the rule uncertain.
func (e *evaluation) matchConntrack(info cStruct) bool {
	const options, invert, states = 146, 148, 150 // struct xt_conntrack_mtinfo2 and 3
	const byState, stateAlias = 1 << 0, 1 << 13
	e.uncertain = e.uncertain || info.u16(options)&^(byState|stateAlias) != 0
	// In iptables' state mask, the bits for SNAT, DNAT and untracked are two positions higher.
	state := e.state()&^stateUntracked | e.state()&stateUntracked<<2
	if e.tracked() {
		state |= e.status() & (statusSNAT | statusDNAT) << 2
	}
	return info.u16(options)&byState == 0 || (uint32(info.u16(states))&state != 0) != (info.u16(invert)&byState != 0)
}

func (e *evaluation) target(name string, revision uint32, info cStruct) {
	switch name {
	case "LOG", "NFLOG", "TRACE", "AUDIT", "TCPMSS", "CHECKSUM", "CLASSIFY":
	case "REJECT":
		e.decide(codeDrop)
	case "REDIRECT", "TPROXY":
		e.redirect()
	case "NOTRACK":
		e.notrack()
	case "CT":
		const flags, zone, notrack = 0, 2, 1<<0 | 1<<1 // struct xt_ct_target_info
		if info.u16(zone) != 0 {
			e.unsupported("a conntrack zone")
		} else if info.u16(flags)&notrack != 0 {
			e.notrack()
		}
	case "MARK":
		const value, mask = 0, 4 // struct xt_mark_tginfo2
		e.setMark(&e.packet.mark, native32(e.packet.mark&^info.u32(mask)^info.u32(value)))
	case "DNAT":
		e.targetDNAT(revision, info)
	default:
		e.unsupported("the iptables target " + name)
	}
}

func (e *evaluation) targetDNAT(revision uint32, info cStruct) {
	flags, firstAddress, firstPort := 0, 4, 36 // struct nf_nat_range
	if revision == 0 {
		flags, firstAddress, firstPort = 4, 8, 16 // struct nf_nat_ipv4_multi_range_compat
	}
	address, port := e.packet.destination.Addr().AsSlice(), big16(e.packet.destination.Port())
	if info.u32(flags)&unix.NF_NAT_RANGE_MAP_IPS != 0 {
		address = info.field(firstAddress, len(address))
	}
	if info.u32(flags)&unix.NF_NAT_RANGE_PROTO_SPECIFIED != 0 {
		port = info.field(firstPort, len(port))
	}
	e.dnat(address, port)
}
