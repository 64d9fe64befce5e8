// Package engine is the controller that reconciles a node's WireGuard mesh. It waits for events, computes the desired
// state with the pure overlay packages, and applies it through interfaces to the kernel, disk and network.
//
// Input: validated Nodes, gossip members, verified claims, the state of the WireGuard devices, and tunnel probe
// results. Output: plans for the devices, this node's signed claim, and diagnostics for operators.
//
// Components:
//   - [Engine] runs the reconcile loop that connects the others.
//   - [Lanes] rotates keys, negotiates preshared keys, and selects which of the two devices (lanes) carries each peer's
//     traffic.
//   - [PathTracker] selects the probe targets and reports confirmed path MTUs to the nftables rules.
//   - [LocalNode] determines this node's underlay IP and publishes its claim.
//   - [Claims] stores the verified claims of all nodes.
//   - [Nodes] lists the Nodes with their validated pod CIDRs and addresses.
//   - [Cache] saves the state needed to restart without the API server.
//
// Invariants:
//   - The nftables guard rules contain a node's pod CIDRs before any route to them is installed.
//   - An established mesh keeps working if the API server is unavailable, the local Node is deleted, or the disk is
//     full.
//   - This node's claim is saved to disk before it is advertised, and an epoch is never reused.
//   - A preshared key is saved to disk before it is installed in a device.
//   - Log lines about invalid input from peers are rate-limited, but the counters include all of it.
//
// Out of scope: verifying claims (package claim), the rotation algorithm (package rotation), and all I/O.
package engine
