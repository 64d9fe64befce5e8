// Package netpol runs Kubernetes' NetworkPolicy specs on a cluster with Kith: a sample by default, and all of them with
// KITH_SCALE=full.
package netpol
