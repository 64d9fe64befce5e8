// Package compile builds a node's nftables ruleset from policies, identities and the pods attached to the node.
//
// Input: pods, namespaces, policies, attachments and the nodes' address ranges, all at once (Compile) or incrementally
// (Compiler). Output: a ruleset.Ruleset, or a ruleset.Transaction with the changes since the previous one.
//
// Invariants:
//   - The ruleset does not depend on the order of events, and unchanged input yields an empty Transaction.
//   - For every flow, the ruleset gives the same verdict as policy.Decide. The tests of policy/ruleset/sim check this.
//   - A pod's interface is not opened before its policy chains exist.
//   - A new pod with a known identity adds one map element per IP.
//
// Out of scope: talking to the kernel (policy/nft).
package compile
