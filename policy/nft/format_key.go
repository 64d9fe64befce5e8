package nft

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// formatKey formats a set element's key for error messages.
func formatKey(spec ruleset.SetSpec, key ruleset.Key) string {
	var fields []string
	at := 0
	for _, t := range spec.Key {
		end := at + t.Size()
		s := formatField(t, key.Low[at:end])
		if key.High != "" && key.High[at:end] != key.Low[at:end] {
			s += "-" + formatField(t, key.High[at:end])
		}
		fields = append(fields, s)
		at += 4 * sizeInWords(t)
	}
	return strings.Join(fields, " . ")
}

func formatField(t ruleset.Type, field string) string {
	b := []byte(field)
	switch t {
	case ruleset.TypeIfName:
		return unix.ByteSliceToString(b)
	case ruleset.TypeEtherAddr:
		return net.HardwareAddr(b).String()
	case ruleset.TypeIPv4Addr, ruleset.TypeIPv6Addr, ruleset.TypeQuoted4, ruleset.TypeQuoted6:
		a, _ := netip.AddrFromSlice(b)
		return a.String()
	case ruleset.TypeInetProto:
		return fmt.Sprint(b[0])
	case ruleset.TypeInetService:
		return fmt.Sprint(binary.BigEndian.Uint16(b))
	case ruleset.TypeClassID:
		return fmt.Sprintf("%x:%x", binary.BigEndian.Uint16(b), binary.BigEndian.Uint16(b[2:]))
	}
	return fmt.Sprintf("%x", b)
}
