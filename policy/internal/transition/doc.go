// Package transition orders the commits that take the nftables table from one ruleset to the next, so that a packet in
// flight gets the verdict of one of the two.
//
// A commit is atomic, but a packet's view is not. The packet keeps the rules of the generation in which it entered a
// base chain (nft_do_chain), while each lookup sees the current elements. A chain or interval set that the commit
// creates is empty for it, and so is a verdict map that the commit deletes.
//
// Input: the table as read, then transactions. Output: steps, each a commit that may first have to wait for packets in
// flight.
//
// An update takes one of two forms.
//
// In place, for the common changes. A packet reads its pod's entry chain, its peer's identity, and each of the policy
// chains and their sets at most once. If a transaction changes only one of these, that read decides which ruleset the
// packet sees:
//
//  1. Prepare: create and fill new chains and sets, and map IPs to identities that no rule uses yet. No packet can see
//     this.
//  2. Activate: make that change, in one commit.
//  3. Retire: leave what is no longer used in the kernel. Release deletes it once the packets in flight have drained.
//
// An update that a delayed packet could combine with an earlier one waits for a drain first.
//
// Through copies, for everything else, such as a namespace's labels, a new node, an upgrade, or more changes than fit
// in one commit:
//
//  1. Copy each changed object, and each object that refers to one, in its new state.
//  2. Point the base chains at the copies. This changes only rules, which a packet reads once.
//  3. Drain, change the originals, which no packet can reach now, and point the base chains back.
//  4. Drain, and delete the copies.
//
// Invariant: after any step, and after an interruption within one, the table enforces either the old or the new
// ruleset.
//
// Out of scope: netlink and waiting (policy/nft), and the simulation that checks these plans (policy/sim).
package transition
