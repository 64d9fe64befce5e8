// Package egress decides how EgressGateway objects apply to a node.
//
// Input: the objects, the nodes' addresses and the results of pings. Output: the gateway that a node uses for each
// object (Select), its routes (Routes), the input of its nftables rules (Rules), and the objects' conditions
// (Statuses).
//
// Invariants:
//   - Rules do not depend on the selected gateway. They permit only listed source IPs, whichever route a packet takes,
//     so nodes need not agree on a gateway.
//   - If several objects select a pod for a destination, the first in the order of Resolve applies.
//   - A rejected object drops its own pods' traffic to its destinations, and gets no route.
//   - Objects with overlapping destinations use one gateway, because a WireGuard allowed IP belongs to one peer. If
//     their nodes differ, the later object drops its pods' traffic to the overlap.
//   - No route contains an address of the cluster, so a gateway cannot send as a pod or a node.
//
// Out of scope: watching objects (policy/egress/kube), nftables (policy/compile) and installing routes (overlay).
package egress
