package config

import (
	"math/bits"
	"strconv"
)

const (
	minMarkBits = 4
	// reservedMarkBits have a meaning in the packet mark, to which other software may restore the conntrack mark: bit 24 for Kith,
	// bit 13 for portmap, and bits 14 and 15 for kube-proxy.
	reservedMarkBits = 0x0100e000
)

func markMask(to *uint32) reader {
	const fix = "use at least 4 adjacent bits outside 0x0100e000, such as 0xfe000000 or 0x00ff0000"
	return scalar(to, fix, func(s string) (uint32, bool) {
		n, err := strconv.ParseUint(s, 0, 32)
		width := bits.OnesCount64(n)
		adjacent := n>>bits.TrailingZeros64(n) == 1<<width-1
		return uint32(n), err == nil && adjacent && minMarkBits <= width && n&reservedMarkBits == 0
	})
}
