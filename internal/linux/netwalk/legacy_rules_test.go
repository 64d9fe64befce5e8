package netwalk

import (
	"encoding/binary"
	"testing"

	"golang.org/x/sys/unix"
)

func FuzzLegacyTableIsParsedOrRejected(f *testing.F) {
	families := []uint8{unix.AF_INET, unix.AF_INET6}
	for _, family := range families {
		l := legacyLayoutOf(family)
		entry := make([]byte, l.size+80) // one match and a target
		binary.NativeEndian.PutUint16(entry[l.targetAt:], uint16(l.size+40))
		binary.NativeEndian.PutUint16(entry[l.targetAt+2:], uint16(len(entry)))
		binary.NativeEndian.PutUint16(entry[l.size:], 40)
		info := make([]byte, getinfoSize) // the entry is the first rule of PREROUTING
		binary.NativeEndian.PutUint32(info[offsetValidHooks:], 1)
		binary.NativeEndian.PutUint32(info[offsetHookPolicies:], uint32(len(entry)))
		f.Add(info, entry)
	}
	f.Fuzz(func(_ *testing.T, info, entries []byte) {
		for _, family := range families {
			k := kernelReader{family: family, chainsByHook: map[uint32][]baseChain{}, legacyChains: map[nftObject]*legacyChain{}}
			_ = k.addLegacyTable(legacyTable{"filter", info, append(make([]byte, offsetEntries), entries...)})
			for name, chain := range k.legacyChains {
				chain.rules(name)
			}
		}
	})
}
