package announce

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/identity"
)

const (
	announcementMagic   = "khnt"
	announcementVersion = 1
	headerLength        = 14 // magic (4 bytes), version (1), number of IPs (1), sequence (8)
	maxStringLength     = 255
	maxAddresses        = 8
	maxPacketLength     = headerLength + 3*(1+maxStringLength) + maxAddresses*(1+16)

	queryMagic             = "khq1"
	assignmentHeaderLength = 16
	maxAssignments         = (maxPacketLength - len(queryMagic)) / (1 + assignmentHeaderLength + 16)
)

var errNotAnnouncement = errors.New("not a pod IP announcement")

// encodeAnnouncement returns the packet for an announcement. After the header come the pod's namespace, name and
// UID and then the IPs, each with a one-byte length prefix.
func encodeAnnouncement(h identity.Announcement) ([]byte, error) {
	if len(h.Addresses) == 0 || len(h.Addresses) > maxAddresses {
		return nil, fmt.Errorf("%d addresses: want 1 to %d", len(h.Addresses), maxAddresses)
	}
	b := append(make([]byte, 0, maxPacketLength), announcementMagic...)
	b = append(b, announcementVersion, byte(len(h.Addresses)))
	b = binary.BigEndian.AppendUint64(b, h.Sequence)
	for _, s := range []string{h.Pod.Namespace, h.Pod.Name, h.UID} {
		if len(s) > maxStringLength {
			return nil, fmt.Errorf("%.20q… is longer than %d bytes", s, maxStringLength)
		}
		b = append(append(b, byte(len(s))), s...)
	}
	for _, a := range h.Addresses {
		raw := a.AsSlice()
		b = append(append(b, byte(len(raw))), raw...)
	}
	return b, nil
}

func parseAnnouncement(b []byte) (identity.Announcement, error) {
	if len(b) < headerLength || len(b) > maxPacketLength || string(b[:4]) != announcementMagic {
		return identity.Announcement{}, errNotAnnouncement
	}
	if b[4] != announcementVersion {
		return identity.Announcement{}, fmt.Errorf("unsupported announcement version %d", b[4])
	}
	count := int(b[5])
	if count == 0 || count > maxAddresses {
		return identity.Announcement{}, fmt.Errorf("invalid number of addresses in announcement: %d", count)
	}
	h := identity.Announcement{Sequence: binary.BigEndian.Uint64(b[6:])}
	parts, err := splitFields(b[headerLength:], 3+count)
	if err != nil {
		return identity.Announcement{}, err
	}
	h.Pod.Namespace = string(parts[0])
	h.Pod.Name = string(parts[1])
	h.UID = string(parts[2])
	for _, part := range parts[3:] {
		a, ok := netip.AddrFromSlice(part)
		if !ok || a.Is4In6() {
			return identity.Announcement{}, fmt.Errorf("invalid address in announcement: %x", part)
		}
		h.Addresses = append(h.Addresses, a)
	}
	return h, nil
}

// splitFields splits b into exactly count length-prefixed fields.
func splitFields(b []byte, count int) ([][]byte, error) {
	parts := make([][]byte, 0, count)
	for range count {
		if len(b) == 0 || len(b) <= int(b[0]) {
			return nil, errors.New("announcement is truncated")
		}
		parts = append(parts, b[1:1+int(b[0])])
		b = b[1+int(b[0]):]
	}
	if len(b) > 0 {
		return nil, errors.New("announcement is too long")
	}
	return parts, nil
}

// encodeQueries returns the packets that ask a node to verify assignments. Each packet stands alone. After queryMagic,
// it has for each assignment a length byte, the UID's hash (8 bytes), the sequence number (8 bytes) and the IP.
func encodeQueries(all []identity.Assignment) (packets [][]byte) {
	for assignments := range slices.Chunk(all, maxAssignments) {
		b := append(make([]byte, 0, maxPacketLength), queryMagic...)
		for _, a := range assignments {
			ip := a.Address.AsSlice()
			b = append(b, byte(assignmentHeaderLength+len(ip)))
			b = binary.BigEndian.AppendUint64(b, a.UIDHash)
			b = binary.BigEndian.AppendUint64(b, a.Sequence)
			b = append(b, ip...)
		}
		packets = append(packets, b)
	}
	return packets
}

// parseQuery parses the bytes after queryMagic.
func parseQuery(b []byte) (all []identity.Assignment, err error) {
	for len(b) > 0 {
		length := int(b[0])
		if length < assignmentHeaderLength || len(b) <= length {
			return nil, errors.New("query is truncated")
		}
		field := b[1 : 1+length]
		b = b[1+length:]
		ip, ok := netip.AddrFromSlice(field[assignmentHeaderLength:])
		if !ok {
			return nil, fmt.Errorf("invalid address in query: %x", field[assignmentHeaderLength:])
		}
		all = append(all, identity.Assignment{
			Address: ip, UIDHash: binary.BigEndian.Uint64(field), Sequence: binary.BigEndian.Uint64(field[8:]),
		})
	}
	return all, nil
}
