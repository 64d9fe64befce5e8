package netwalk

import (
	"slices"

	"golang.org/x/sys/unix"
)

const (
	wordSize  = 4
	wordCount = 20 // the verdict register and four data registers of 16 bytes
)

// registers models the registers of the nftables virtual machine. In store and load, nil means a value that cannot be
// predicted.
type registers struct {
	data  [wordCount * wordSize]byte
	known [wordCount]bool
}

// wordRange returns the 32-bit words that a value in a register occupies. nftables numbers registers in two ways: in
// units of 16 bytes, and of 4 bytes.
func wordRange(register uint32, size int) (first, end int) {
	first = int(register) * unix.NFT_REG_SIZE / wordSize
	if register >= unix.NFT_REG32_00 {
		first = int(register-unix.NFT_REG32_00) + unix.NFT_REG_SIZE/wordSize
	}
	return min(first, wordCount), first + (size+wordSize-1)/wordSize
}

func (r *registers) store(register uint32, value []byte) {
	first, end := wordRange(register, len(value))
	if value == nil || end > wordCount {
		clear(r.known[first:])
		return
	}
	clear(r.data[first*wordSize : end*wordSize])
	copy(r.data[first*wordSize:], value)
	for i := first; i < end; i++ {
		r.known[i] = true
	}
}

func (r *registers) load(register uint32, size int) []byte {
	first, end := wordRange(register, size)
	if size == 0 || end > wordCount || slices.Contains(r.known[first:end], false) {
		return nil
	}
	return zeroPadded(r.data[first*wordSize:], size)
}
