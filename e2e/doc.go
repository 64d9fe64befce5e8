// Package e2e tests Kith on a real cluster. Its tests need root and the build tag e2e.
//
// All tests share one cluster (see package cluster), which TestMain starts and stops. Tests that disturb nodes run
// serially, in the order of their file names, and must restore what they change. The others run in parallel afterward.
package e2e
