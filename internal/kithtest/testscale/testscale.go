// Package testscale reads the two variables that control randomized tests. Only tests import it.
//
// KITH_SEED is the first seed. KITH_SCALE is a positive number that multiplies the number of cases, or "full" for the
// length of make test-full. An invalid value fails the test.
package testscale

import (
	"cmp"
	"iter"
	"math"
	"os"
	"strconv"
	"testing"
)

const (
	// fullFactor multiplies the number of cases if KITH_SCALE is "full".
	fullFactor = 10
	// maxFactor keeps a scaled count from overflowing.
	maxFactor = 1_000_000
)

// Full reports whether tests run at the length of make test-full.
func Full() bool { return os.Getenv("KITH_SCALE") == "full" }

// Seed returns KITH_SEED, or fallback if it is unset.
func Seed(t testing.TB, fallback uint64) uint64 {
	t.Helper()
	text := os.Getenv("KITH_SEED")
	if text == "" {
		return fallback
	}
	seed, err := strconv.ParseUint(text, 10, 63)
	if err != nil {
		t.Fatalf("KITH_SEED=%s: want a whole number that is not negative", text)
	}
	return seed
}

// Count returns the number of cases to run, given the number in CI. It rounds up, so no test runs zero cases.
func Count(t testing.TB, short int) int {
	t.Helper()
	if Full() {
		return short * fullFactor
	}
	text := cmp.Or(os.Getenv("KITH_SCALE"), "1")
	factor, err := strconv.ParseFloat(text, 64)
	if valid := err == nil && factor > 0 && factor <= maxFactor; !valid {
		t.Fatalf("KITH_SCALE=%s: want full, or a positive number up to %d", text, maxFactor)
	}
	return int(math.Ceil(float64(short) * factor))
}

// Seeds returns Count(t, short) consecutive seeds, starting at KITH_SEED or 0.
func Seeds(t testing.TB, short int) iter.Seq[uint64] {
	t.Helper()
	first, count := Seed(t, 0), Count(t, short)
	return func(yield func(uint64) bool) {
		for i := range uint64(count) {
			if !yield(first + i) {
				return
			}
		}
	}
}
