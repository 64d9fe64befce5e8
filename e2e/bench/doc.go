// Package bench has benchmarks of Kith on real clusters. They need root and the build tag e2e. They use the cluster
// that KITH_E2E_CLUSTER names and restore it afterward, or else start and stop their own.
//
// Benchmarks that need no cluster are in the packages that they measure.
package bench
