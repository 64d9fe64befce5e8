package nft

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/ruleset"
)

// Constants from linux/netfilter/nf_tables.h that x/sys/unix lacks.
const (
	setFlagConcat   = nftables.NFT_SET_CONCAT
	setElemKeyEnd   = nftables.NFTA_SET_ELEM_KEY_END
	setElemCatchAll = 0x2 // NFT_SET_ELEM_CATCHALL
)

// nftDatatype returns the nft tool's datatype for t.
func nftDatatype(t ruleset.Type) nftables.SetDatatype {
	switch t {
	case ruleset.TypeIfName:
		return nftables.TypeIFName
	case ruleset.TypeEtherAddr:
		return nftables.TypeEtherAddr
	case ruleset.TypeIPv4Addr:
		return nftables.TypeIPAddr
	case ruleset.TypeIPv6Addr:
		return nftables.TypeIP6Addr
	case ruleset.TypeInetProto:
		return nftables.TypeInetProto
	case ruleset.TypeInetService:
		return nftables.TypeInetService
	case ruleset.TypeClassID:
		return nftables.TypeClassID
	case ruleset.TypeQuoted4:
		return nftables.TypeInteger
	case ruleset.TypeQuoted6:
		long := nftables.TypeInteger
		long.Bytes = 16
		return long
	case ruleset.TypeVerdict:
		return nftables.TypeVerdict
	}
	return nftables.TypeInvalid
}

func decodeType(number uint32) ruleset.Type {
	for t := ruleset.TypeIfName; t < ruleset.TypeVerdict; t++ {
		if d := nftDatatype(t); d.GetNFTMagic() == number {
			return t
		}
	}
	if number == unix.NFT_DATA_VERDICT {
		return ruleset.TypeVerdict
	}
	return ruleset.TypeNone
}

// encodeSet converts a set to its google/nftables representation.
func encodeSet(table *nftables.Table, s ruleset.SetSpec) (*nftables.Set, error) {
	set := &nftables.Set{
		Table: table, Name: s.Name, Interval: s.Interval, Concatenation: isConcatOfIntervals(s),
		IsMap: s.Data != ruleset.TypeNone, KeyType: nftDatatype(s.Key[0]), DataType: nftDatatype(s.Data),
	}
	if s.Dynamic {
		set.HasTimeout = true
		set.Timeout = ruleset.DynamicSetTimeout
		set.Dynamic = true
		// The set gets no size, because the kernel would allocate a hash table for that size at once: 2 MiB for each of
		// a domain's four sets. A rule that updates the set limits it to ruleset.DynamicSetSize (nft_dynset_init).
	}
	switch {
	case len(s.Key) > 1:
		fields := make([]nftables.SetDatatype, len(s.Key))
		for i, t := range s.Key {
			fields[i] = nftDatatype(t)
		}
		var err error
		if set.KeyType, err = nftables.ConcatSetType(fields...); err != nil {
			return nil, fmt.Errorf("create set %s: %w", s.Name, err)
		}
	case s.Key[0] == ruleset.TypeClassID || s.Key[0] == ruleset.TypeIfName || s.Data == ruleset.TypeClassID:
		set.KeyByteOrder = binaryutil.NativeEndian // for a map, patchSetMessage turns this into the data's byte order
	default:
		set.KeyByteOrder = binaryutil.BigEndian
	}
	if s.Key[0] == ruleset.TypeQuoted4 || s.Key[0] == ruleset.TypeQuoted6 {
		// placeholder that patchSetMessage overwrites with the "typeof" user data
		set.Comment = strings.Repeat("?", typeofUserDataLen-3)
	}
	return set, nil
}

// isConcatOfIntervals reports whether a set has several key fields with ranges, which the kernel compares field by
// field.
func isConcatOfIntervals(s ruleset.SetSpec) bool { return s.Interval && len(s.Key) > 1 }

// keyLen returns the length of a key in bytes. Each field of a concatenation is padded to four bytes.
func keyLen(key []ruleset.Type) (n int) {
	if len(key) == 1 {
		return key[0].Size()
	}
	for _, t := range key {
		n += 4 * sizeInWords(t)
	}
	return n
}

func setFlags(s ruleset.SetSpec) (flags uint32) {
	if s.Interval {
		flags |= unix.NFT_SET_INTERVAL
	}
	if isConcatOfIntervals(s) {
		flags |= setFlagConcat
	}
	if s.Data != ruleset.TypeNone {
		flags |= unix.NFT_SET_MAP
	}
	if s.Dynamic {
		flags |= unix.NFT_SET_TIMEOUT | unix.NFT_SET_EVAL
	}
	return flags
}

// rawSet is a set as the kernel dumps it. An anonymous set belongs to one rule, and is deleted with it.
type rawSet struct {
	table     string
	spec      ruleset.SetSpec
	anonymous bool
}

// parseSet parses the attributes of a set message. If package ruleset cannot express the set's type or flags, the
// returned spec has only a name.
func parseSet(a nfnetlink.Attributes) rawSet {
	s := rawSet{table: a.Text(unix.NFTA_SET_TABLE), spec: ruleset.SetSpec{Name: a.Text(unix.NFTA_SET_NAME)}}
	flags, length := a.Uint32(unix.NFTA_SET_FLAGS), a.Uint32(unix.NFTA_SET_KEY_LEN)
	key, data := a.Uint32(unix.NFTA_SET_KEY_TYPE), a.Uint32(unix.NFTA_SET_DATA_TYPE)
	s.anonymous = flags&unix.NFT_SET_ANONYMOUS != 0
	spec := ruleset.SetSpec{Name: s.spec.Name, Key: decodeKeyTypes(key), Data: decodeType(data), Interval: flags&unix.NFT_SET_INTERVAL != 0, Dynamic: flags&unix.NFT_SET_EVAL != 0}
	if length == 16 && slices.Equal(spec.Key, []ruleset.Type{ruleset.TypeQuoted4}) {
		spec.Key[0] = ruleset.TypeQuoted6
	}
	if setFlags(spec) == flags && !slices.Contains(spec.Key, ruleset.TypeNone) && keyLen(spec.Key) == int(length) {
		s.spec = spec
	}
	return s
}

func decodeKeyTypes(number uint32) []ruleset.Type {
	var key []ruleset.Type
	for ; number != 0; number >>= nftables.SetConcatTypeBits {
		key = append(key, decodeType(number&nftables.SetConcatTypeMask))
	}
	slices.Reverse(key)
	return key
}

func nativeEndian32(v uint32) string { return string(binary.NativeEndian.AppendUint32(nil, v)) }

func parseNativeEndian32(s string) uint32 { return binary.NativeEndian.Uint32([]byte(s)) }

// isSingleFieldInterval reports whether a set holds ranges of a single field.
func isSingleFieldInterval(s ruleset.SetSpec) bool { return s.Interval && len(s.Key) == 1 }
