package nft

import "github.com/kithnet/kith/policy/ruleset"

// Estimated sizes of encoded objects, in bytes. The estimates may be inexact, because batches are limited to half of
// the socket's buffer. Only sizeOfElement must never underestimate: an element list must fit in a netlink attribute's
// 16-bit length, which google/nftables does not check.
const (
	sizeOfSet           = 400
	sizeOfChain         = 200
	sizeOfDeletion      = 120
	sizeOfRule          = 100
	sizeOfExpr          = 160
	maxElementListBytes = 60000
)

func sizeOfTransaction(tx ruleset.Transaction) int {
	n := sizeOfSet*len(tx.AddSets) + sizeOfChain*len(tx.AddChains) + sizeOfDeletion*(2*len(tx.DeleteChains)+len(tx.DeleteSets))
	for _, c := range tx.SetRules {
		n += sizeOfRules(c)
	}
	for _, e := range tx.AddElements {
		n += sizeOfElement(e)
	}
	for _, e := range tx.DeleteElements {
		n += sizeOfElement(e)
	}
	return n
}

func sizeOfRules(c ruleset.Chain) int {
	n := sizeOfDeletion
	for _, rule := range c.Rules {
		n += sizeOfRule + sizeOfExpr*len(rule.Exprs)
	}
	return n
}

// sizeOfElement returns an upper bound for an encoded element: its headers, key, data and padding.
func sizeOfElement(e ruleset.ElementChange) int {
	const key, end, verdict = 28, 24, 24
	n := key + len(e.Key.Low)
	if e.Key.High != "" {
		n += end + len(e.Key.High)
	}
	if e.Value.Verdict.Chain != "" {
		n += verdict + len(e.Value.Verdict.Chain)
	}
	return n
}
