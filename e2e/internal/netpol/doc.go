// Package netpol runs Kubernetes' NetworkPolicy specs on a cluster with Kith.
package netpol
