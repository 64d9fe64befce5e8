// Package reregister tests a Node that registers again with another pod CIDR. That cuts off the node's existing pods,
// so the test cannot share a cluster.
package reregister
