package ruleset

// Table is the name of Kith's nftables table, in the inet family. Kith owns everything in it.
const Table = "kith"

// Ruleset is the contents of the table, either as desired or as read from the kernel.
type Ruleset struct {
	Sets   map[string]*Set
	Chains map[string]*Chain
}

// SetSpec is a set or map without its elements. Data is TypeNone for a set.
type SetSpec struct {
	Name     string
	Key      []Type
	Data     Type // TypeNone, TypeVerdict or TypeClassID
	Interval bool
	Dynamic  bool // a dynamic set with timeouts; its elements are added at run time and are not part of a Ruleset
}

// Set is a set or map with its elements.
type Set struct {
	SetSpec
	Elements map[Key]Value
}

// Key is a set element's key in the kernel's format: fields in network byte order, each padded to a multiple of four
// bytes if the key is a concatenation. In an interval set each field ranges from Low to High, inclusive. In other sets
// High is empty. The bytes are stored in strings so that Key is comparable.
type Key struct{ Low, High string }

// Value is the value of a map element: a verdict or an identity number (Priority). It is zero for a set element.
type Value struct {
	Verdict  Verdict
	Priority uint32
}

// ChainSpec is a chain without its rules. Hook is nil for a regular chain, which only jumps and gotos reach.
type ChainSpec struct {
	Name string
	Hook *Hook
}

// Hook attaches a base chain to a netfilter hook. The chain policy is always accept, so only rules drop packets.
type Hook struct {
	Type     string // "filter", "nat" or "route"
	Name     string // "prerouting", "input", "forward", "output" or "postrouting"
	Priority int32
}

// Chain is a chain with its rules, in order.
type Chain struct {
	ChainSpec
	Rules []Rule
}

// Rule is a list of expressions, evaluated from left to right until one does not match. Comment is shown by the nft
// tool, and has at most 127 bytes.
type Rule struct {
	Exprs   []Expr
	Comment string
}

// Transaction is the difference between two rulesets. Its fields are in the order in which the kernel must apply them.
// Package nft makes the whole transaction take effect at one instant, whatever its size.
//
// Replace means that the existing table must be deleted first, in the same batch if it fits, because a set or chain has
// the desired name but another type (after an upgrade or a manual change). The other fields then create the whole
// ruleset.
type Transaction struct {
	Replace        bool
	AddSets        []SetSpec
	AddChains      []ChainSpec
	DeleteElements []ElementChange
	AddElements    []ElementChange
	SetRules       []Chain // the complete new rules of each changed chain
	DeleteChains   []string
	DeleteSets     []string
}

// ElementChange is one element added to or deleted from a set. To change an element's value, delete it and add it.
type ElementChange struct {
	Set   string
	Key   Key
	Value Value
}

// Empty reports whether the transaction changes nothing.
func (t Transaction) Empty() bool {
	return t.Size() == 0
}

// Size returns the number of sets, chains and elements that the transaction writes.
func (t Transaction) Size() int {
	return len(t.AddSets) + len(t.AddChains) + len(t.DeleteElements) + len(t.AddElements) + len(t.SetRules) +
		len(t.DeleteChains) + len(t.DeleteSets)
}
