// Package controller resets the TCP connections that Kith ends. The Watcher finds those that policies deny for good,
// and the Sender resets their ends, and those of deleted pods' peers.
//
// Invariants:
//   - The Watcher ends a denied connection only after the API server has confirmed the objects that deny it.
//   - A connection's conntrack entry is deleted before its ends are queued. The Sender leaves an end alone once another
//     connection has its addresses, or another pod has its peer's IP.
//   - No caller waits for a reset. Memory is bounded, and without work neither component wakes up or holds a socket.
//
// Out of scope: verdicts (package reset), and the paths of segments (package kernel).
package controller
