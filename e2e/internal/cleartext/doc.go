// Package cleartext checks that no payload of a pod is readable on the node network, with Kith's default settings.
//
// Check covers every path between nodes, and other stages call it on their clusters. This package's own test adds
// reboots, joins and blocked tunnels. Unlike in package echo, the clients and servers are processes in pods, so they
// also run in a QEMU guest, and can send from the moment at which a container starts.
//
// A new way to reach a pod is a destination in paths.go, and a new event is a subtest. In the stage cleartext:6.12, one
// of the three nodes is a guest with kernel WireGuard.
package cleartext
