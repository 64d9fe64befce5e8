// Package faults applies seeded random faults to real clusters, and checks Kith's guarantees under continuous traffic.
//
// A seed determines a plan: rounds of overlapping actions, each of which is undone within its round. Seeds and rounds
// therefore share one cluster, and each can be replayed alone. The test records a history of each round, and the
// invariants are functions of that history. Actions are defined in allActions, flows in addFlows, and invariants in
// allInvariants.
//
// Clients and servers are sockets of the test process in the network namespaces of real pods and nodes, so they work
// while the API server is down.
package faults
