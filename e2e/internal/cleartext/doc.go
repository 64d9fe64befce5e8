// Package cleartext checks that no payload of a pod is readable on the node network, with Kith's default settings.
//
// Check covers every path between nodes, and other stages call it on their clusters. This package's own test adds
// reboots, joins and blocked tunnels. Unlike in package echo, the clients and servers are processes in pods, so they
// also run in a QEMU guest, and can send from the moment at which a container starts.
package cleartext
