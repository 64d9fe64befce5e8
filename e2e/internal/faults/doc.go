// Package faults applies seeded random faults to real clusters, and checks Kith's guarantees under continuous traffic.
//
// A seed determines a plan: a list of rounds, each with overlapping actions. Every action is undone within its round,
// so all seeds and rounds can share one cluster, and any round can be replayed alone. The test records a history of
// each round, and checks the invariants against that history. Actions are defined in allActions, flows in addFlows,
// long-lived connections in addHeldConnections, and invariants in allInvariants.
//
// Clients and servers are sockets of the test process in the network namespaces of real pods and nodes, so they work
// while the API server is down.
package faults
