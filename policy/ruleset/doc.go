// Package ruleset represents Kith's nftables table as a Go value, using a small subset of the nftables rule language.
//
// Input: sets, maps and chains, from the compiler or read from the kernel. Output: the difference between two rulesets,
// as a Transaction. Both print as text that the nft tool can load.
//
// Invariants: the difference between equal rulesets is empty. A set's type and flags follow from its name (see SpecOf).
//
// Out of scope: deciding which rules are needed (policy/compile), and talking to the kernel (policy/nft).
package ruleset
