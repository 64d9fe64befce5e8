// Package conformance runs the ClusterNetworkPolicy conformance suite on a cluster with Kith.
package conformance
