package netwalk

import (
	"encoding/binary"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
)

// Conntrack's state and status bits.
const (
	stateInvalid     = 1 << 0
	stateEstablished = 1 << 1
	stateNew         = 1 << 3
	stateUntracked   = 1 << 6

	statusSeenReply = 1 << 1
	statusConfirmed = 1 << 3
	statusSNAT      = 1 << 4
	statusDNAT      = 1 << 5
)

func (e *ruleEval) evalMeta(x nfnetlink.Expression) {
	switch key := x.Uint32(unix.NFTA_META_KEY); {
	case x.Has(unix.NFTA_META_DREG):
		e.registers.store(x.Uint32(unix.NFTA_META_DREG), e.metaValue(key))
	case key == unix.NFT_META_MARK:
		e.setMark(&e.packet.mark, e.registers.load(x.Uint32(unix.NFTA_META_SREG), wordSize))
	}
}

func (e *ruleEval) setMark(mark *uint32, value cStruct) {
	if value == nil {
		e.reportUnsupported("an unpredictable mark")
	} else if e.statementApplies() {
		*mark = value.u32(0)
	}
}

func (e *ruleEval) metaValue(key uint32) []byte {
	switch p := e.packet; key {
	case unix.NFT_META_LEN:
		return nativeEndian32(typicalLength)
	case unix.NFT_META_PROTOCOL:
		if e.kernel.family == unix.AF_INET6 {
			return bigEndian16(unix.ETH_P_IPV6)
		}
		return bigEndian16(unix.ETH_P_IP)
	case unix.NFT_META_NFPROTO:
		return []byte{e.kernel.family}
	case unix.NFT_META_L4PROTO:
		return []byte{e.Protocol}
	case unix.NFT_META_MARK:
		return nativeEndian32(p.mark)
	case unix.NFT_META_IIF:
		return nativeEndian32(p.in.index)
	case unix.NFT_META_OIF:
		return nativeEndian32(p.out.index)
	case unix.NFT_META_IIFNAME:
		return zeroPadded([]byte(p.in.name), unix.IFNAMSIZ)
	case unix.NFT_META_OIFNAME:
		return zeroPadded([]byte(p.out.name), unix.IFNAMSIZ)
	case unix.NFT_META_IIFTYPE:
		return binary.NativeEndian.AppendUint16(nil, p.in.hardwareType)
	case unix.NFT_META_PKTTYPE:
		if p.isSolicitation {
			return []byte{unix.PACKET_MULTICAST}
		}
		return []byte{unix.PACKET_HOST}
	}
	return nil
}

func (e *ruleEval) evalPayload(x nfnetlink.Expression) {
	if !x.Has(unix.NFTA_PAYLOAD_DREG) {
		e.reportUnsupported("packet rewriting")
		return
	}
	var header, value []byte
	switch x.Uint32(unix.NFTA_PAYLOAD_BASE) {
	case unix.NFT_PAYLOAD_NETWORK_HEADER:
		header = e.packet.networkHeader(e.Protocol)
	case unix.NFT_PAYLOAD_TRANSPORT_HEADER:
		header = e.packet.transportHeader(e.Protocol)
	}
	if offset, size := int(x.Uint32(unix.NFTA_PAYLOAD_OFFSET)), int(x.Uint32(unix.NFTA_PAYLOAD_LEN)); offset+size <= len(header) {
		value = header[offset : offset+size]
	}
	e.registers.store(x.Uint32(unix.NFTA_PAYLOAD_DREG), value)
}

func (e *ruleEval) conntrackState() uint32 {
	switch {
	case e.packet.untracked:
		return stateUntracked
	case e.base.runsBeforeConntrack() && !e.packet.viaLoopback:
		return stateInvalid
	case e.packet.phase == phaseRequest:
		return stateNew
	}
	return stateEstablished
}

func (e *ruleEval) hasConntrackEntry() bool {
	return e.conntrackState()&(stateNew|stateEstablished) != 0
}

func (e *ruleEval) conntrackStatus() (bits uint32) {
	if e.packet.phase != phaseRequest {
		bits |= statusSeenReply | statusConfirmed
	}
	if e.originalTuple.source != e.replyTuple.destination {
		bits |= statusSNAT
	}
	if e.originalTuple.destination != e.replyTuple.source {
		bits |= statusDNAT
	}
	return bits
}

func (e *ruleEval) evalCT(x nfnetlink.Expression) {
	switch key, loads := x.Uint32(unix.NFTA_CT_KEY), x.Has(unix.NFTA_CT_DREG); {
	case loads && key != unix.NFT_CT_STATE && !e.hasConntrackEntry():
		e.markNoMatch()
	case loads && cStruct(x.Bytes(unix.NFTA_CT_DIRECTION)).u8(0) == 0:
		e.registers.store(x.Uint32(unix.NFTA_CT_DREG), e.conntrackValue(key, e.originalTuple))
	case loads:
		e.registers.store(x.Uint32(unix.NFTA_CT_DREG), e.conntrackValue(key, e.replyTuple))
	case key == unix.NFT_CT_MARK && e.hasConntrackEntry():
		e.setMark(&e.connMark, e.registers.load(x.Uint32(unix.NFTA_CT_SREG), wordSize))
	case key == unix.NFT_CT_ZONE:
		e.reportUnsupported("a conntrack zone")
	}
}

func (e *ruleEval) conntrackValue(key uint32, t tuple) []byte {
	source, destination := uint32(unix.NFT_CT_SRC_IP), uint32(unix.NFT_CT_DST_IP)
	if e.kernel.family == unix.AF_INET6 {
		source, destination = unix.NFT_CT_SRC_IP6, unix.NFT_CT_DST_IP6
	}
	switch key {
	case unix.NFT_CT_STATE:
		return nativeEndian32(e.conntrackState())
	case unix.NFT_CT_STATUS:
		return nativeEndian32(e.conntrackStatus())
	case unix.NFT_CT_DIRECTION:
		if e.packet.phase == phaseResponse {
			return []byte{1}
		}
		return []byte{0}
	case unix.NFT_CT_MARK:
		return nativeEndian32(e.connMark)
	case unix.NFT_CT_LABELS:
		if e.base.setsReversePathMark() { // Kith's labels change nothing for a connection that takes its usual path
			return make([]byte, unix.NFT_REG_SIZE)
		}
	case unix.NFT_CT_L3PROTOCOL:
		return []byte{e.kernel.family}
	case unix.NFT_CT_PROTOCOL:
		return []byte{e.Protocol}
	case unix.NFT_CT_SRC, source:
		return t.source.Addr().AsSlice()
	case unix.NFT_CT_DST, destination:
		return t.destination.Addr().AsSlice()
	case unix.NFT_CT_PROTO_SRC:
		return bigEndian16(t.source.Port())
	case unix.NFT_CT_PROTO_DST:
		return bigEndian16(t.destination.Port())
	}
	return nil
}

// evalFIB evaluates the fib expression for address types and for reverse path checks. Other results are unknown.
func (e *ruleEval) evalFIB(x nfnetlink.Expression) {
	flags, address := x.Uint32(unix.NFTA_FIB_FLAGS), e.packet.destination.Addr()
	if flags&unix.NFTA_FIB_F_SADDR != 0 {
		address = e.packet.source.Addr()
	}
	var value []byte
	switch result := x.Uint32(unix.NFTA_FIB_RESULT); {
	case result == unix.NFT_FIB_RESULT_ADDRTYPE && flags&(unix.NFTA_FIB_F_IIF|unix.NFTA_FIB_F_OIF) == 0:
		value = nativeEndian32(uint32(e.kernel.addressType(address)))
	case result == unix.NFT_FIB_RESULT_OIF && flags&(unix.NFTA_FIB_F_SADDR|unix.NFTA_FIB_F_OIF) == unix.NFTA_FIB_F_SADDR:
		back, known := e.reversePath(reversePathCheck{strict: flags&unix.NFTA_FIB_F_IIF != 0, usesMark: flags&unix.NFTA_FIB_F_MARK != 0})
		if known && flags&unix.NFTA_FIB_F_PRESENT != 0 {
			value = []byte{byte(min(back.index, 1))}
		} else if known {
			value = nativeEndian32(back.index)
		}
	}
	e.registers.store(x.Uint32(unix.NFTA_FIB_DREG), value)
}
