package sim

import (
	"cmp"
	"encoding/binary"
	"net/netip"

	"github.com/kithnet/kith/policy/ruleset"
)

// lookupKey concatenates the packet's fields in the format of set elements. It returns false if the packet lacks one of
// them.
func (pe *packetEvaluator) lookupKey(fields []ruleset.Field) (string, bool) {
	var b []byte
	for _, f := range fields {
		v, ok := pe.loadField(f)
		if !ok {
			return "", false
		}
		b = append(b, v...)
		for len(fields) > 1 && len(b)%4 != 0 {
			b = append(b, 0)
		}
	}
	return string(b), true
}

func (pe *packetEvaluator) loadField(f ruleset.Field) ([]byte, bool) {
	p := pe.packet
	switch f {
	case ruleset.InInterface:
		return paddedInterfaceName(p.In), p.In != ""
	case ruleset.OutInterface:
		return paddedInterfaceName(p.Out), p.Out != ""
	case ruleset.EtherSource:
		if p.EtherSource == nil {
			return nil, false
		}
		return p.EtherSource[:], true
	case ruleset.IPSource, ruleset.IP6Source:
		return addrBytes(p.Source, fieldSize(f))
	case ruleset.IPDestination, ruleset.IP6Destination:
		return addrBytes(p.Destination, fieldSize(f))
	case ruleset.QuotedDestination, ruleset.QuotedDestination6:
		return addrBytes(p.QuotedDestination, fieldSize(f))
	case ruleset.L4Proto:
		return []byte{p.Protocol}, true
	case ruleset.Priority:
		return binary.BigEndian.AppendUint32(nil, pe.priority), true
	case ruleset.SourcePort, ruleset.DestinationPort:
		return pe.loadPort(f)
	}
	return pe.loadConnField(f)
}

func (pe *packetEvaluator) loadPort(f ruleset.Field) ([]byte, bool) {
	p := pe.packet.Ports
	if p == nil {
		return nil, false
	}
	if f == ruleset.SourcePort {
		return binary.BigEndian.AppendUint16(nil, p.Source), true
	}
	return binary.BigEndian.AppendUint16(nil, p.Destination), true
}

func (pe *packetEvaluator) loadConnField(f ruleset.Field) ([]byte, bool) {
	if !pe.hasConntrackEntry() {
		return nil, false
	}
	c := pe.packet.Conn
	switch f {
	case ruleset.OriginalSource, ruleset.OriginalSource6:
		return addrBytes(c.ClientIP, fieldSize(f))
	case ruleset.ReplySource, ruleset.ReplySource6:
		return addrBytes(c.ServerIP, fieldSize(f))
	case ruleset.OriginalDestination, ruleset.OriginalDestination6:
		return addrBytes(c.Dialed, fieldSize(f))
	case ruleset.OriginalDestinationPort:
		return binary.BigEndian.AppendUint16(nil, c.DialedPort), true
	case ruleset.ConnProtocol:
		return []byte{cmp.Or(c.Protocol, pe.packet.Protocol)}, true
	case ruleset.ServerPort:
		return pe.serverPort()
	}
	return nil, false
}

// serverPort returns the server's port after DNAT, or 0 if the protocol has no ports.
func (pe *packetEvaluator) serverPort() ([]byte, bool) {
	port := pe.packet.Conn.ServerPort
	if p := pe.packet.Ports; p != nil && pe.packet.Conn.Protocol == 0 {
		port = p.Destination
		if pe.packet.Conn.Direction == ruleset.Reply {
			port = p.Source
		}
	}
	return binary.BigEndian.AppendUint16(nil, port), true
}

// addrBytes returns the bytes of a, and reports whether their length is size, that is, whether a is of the expected IP
// family.
func addrBytes(a netip.Addr, size int) ([]byte, bool) {
	b := a.AsSlice()
	return b, len(b) == size
}

func fieldSize(f ruleset.Field) int { return f.Type().Size() }

func paddedInterfaceName(s string) []byte {
	b := make([]byte, ruleset.TypeIfName.Size())
	copy(b, s)
	return b
}
