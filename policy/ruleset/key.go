package ruleset

import (
	"encoding/binary"
	"net/netip"
)

// KeyPart is one field of a set key: a single value or an inclusive range.
type KeyPart struct{ low, high []byte }

// AddrPart returns the key field for one IP address.
func AddrPart(a netip.Addr) KeyPart { return KeyPart{a.AsSlice(), a.AsSlice()} }

// RangePart returns the key field for an inclusive range of IP addresses of one family.
func RangePart(from, to netip.Addr) KeyPart { return KeyPart{from.AsSlice(), to.AsSlice()} }

// NumberPart returns the key field for an identity number.
func NumberPart(n uint32) KeyPart {
	b := binary.BigEndian.AppendUint32(nil, n)
	return KeyPart{b, b}
}

// ProtocolPart returns the key field for an IP protocol number.
func ProtocolPart(p uint8) KeyPart { return KeyPart{[]byte{p}, []byte{p}} }

// PortPart returns the key field for an inclusive range of ports.
func PortPart(first, last uint16) KeyPart {
	return KeyPart{binary.BigEndian.AppendUint16(nil, first), binary.BigEndian.AppendUint16(nil, last)}
}

// MAC is an Ethernet address.
type MAC [6]byte

// MACPart returns the key field for an Ethernet address.
func MACPart(m MAC) KeyPart { return KeyPart{m[:], m[:]} }

// InterfacePart returns the key field for an interface name, padded with zeros to IFNAMSIZ.
func InterfacePart(name string) KeyPart {
	b := make([]byte, TypeIfName.Size())
	copy(b, name)
	return KeyPart{b, b}
}

// ExactKey concatenates parts into a key for a set without the interval flag.
func ExactKey(parts ...KeyPart) Key {
	k := IntervalKey(parts...)
	return Key{Low: k.Low}
}

// IntervalKey concatenates parts into a key for a set with the interval flag.
func IntervalKey(parts ...KeyPart) Key {
	if len(parts) == 1 {
		return Key{string(parts[0].low), string(parts[0].high)}
	}
	var low, high []byte
	for _, p := range parts {
		low, high = padToWord(append(low, p.low...)), padToWord(append(high, p.high...))
	}
	return Key{string(low), string(high)}
}

func padToWord(b []byte) []byte {
	for len(b)%4 != 0 {
		b = append(b, 0)
	}
	return b
}

// InterfaceKey returns the key for a set of interface names.
func InterfaceKey(name string) Key { return ExactKey(InterfacePart(name)) }

// Split returns the fields of a concatenated key, without their padding.
func (s SetSpec) Split(key string) []string {
	if len(s.Key) == 1 {
		return []string{key}
	}
	fields := make([]string, 0, len(s.Key))
	for _, t := range s.Key {
		padded := (t.Size() + 3) / 4 * 4
		if len(key) < padded {
			return fields
		}
		fields = append(fields, key[:t.Size()])
		key = key[padded:]
	}
	return fields
}
