package config

import (
	"math/bits"
	"strconv"
)

const (
	minMarkBits = 4
	// reservedMarkBits are the bits of the packet mark that are already in use: bit 24 by Kith, bit 13 by portmap, and
	// bits 14 and 15 by kube-proxy. Kith avoids them in the conntrack mark too, because other software may copy the
	// conntrack mark to the packet mark.
	reservedMarkBits = 0x0100e000
)

func markMaskDecoder(to *uint32) valueDecoder {
	// Do not suggest 0x00ff0000: Tailscale copies those bits to the packet mark, and routes by them.
	const fix = "use at least 4 adjacent bits outside 0x0100e000, such as 0xfe000000 or 0x00001fc0"
	return scalarDecoder(to, fix, func(s string) (uint32, bool) {
		n, err := strconv.ParseUint(s, 0, 32)
		width := bits.OnesCount64(n)
		adjacent := n>>bits.TrailingZeros64(n) == 1<<width-1
		return uint32(n), err == nil && adjacent && minMarkBits <= width && n&reservedMarkBits == 0
	})
}
