// Package faults applies seeded random faults to real clusters, and checks Kith's guarantees under continuous traffic.
//
// A seed determines a plan: rounds of overlapping actions, each of which is undone within its round. Seeds and rounds therefore
// share one cluster, and each can be replayed alone. The test records a history of each round, and the invariants are functions
// of that history. Actions are entries in the table actions, flows in addFlows, and invariants in the table invariants.
//
// Clients and servers are sockets of the test process in the network namespaces of real pods and nodes, so they work while the
// API server does not.
package faults
