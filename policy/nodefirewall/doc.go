// Package nodefirewall decides what hosts outside the cluster may reach on a node.
//
// Input: NodeFirewall objects ([Parse]), and the cluster's addresses ([Network]). Output: verdicts ([Filter.Decide],
// the reference evaluator), the nftables table that must agree with them ([Compile]), the difference between two
// versions ([Compare]), and the objects' conditions.
//
// Invariants:
//   - No object affects pods, the mesh, verified node addresses, or a node's own connections.
//   - An invalid rule allows nothing. An invalid or unconfirmed management list never removes a client's access.
//   - The kernel follows enforcement windows and reopens the management ports without the agent.
//
// Out of scope: writing the table, renewing the reopen timer and recording flows
// (policy/nodefirewall/controller), and confirming a restriction (cli/trial).
package nodefirewall
