package policy

import "slices"

// CoversNode reports whether the block contains one of the node's addresses.
//
// Deprecated: Use Contains with Node.Behind, as Decide does.
func (b Block) CoversNode(n Node) bool { return slices.ContainsFunc(n.Addresses, b.Contains) }
