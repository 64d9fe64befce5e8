// Package smoke is the one cluster test of make test. It runs on the demo's programs, which come as packages, so that a
// first run need not compile Kubernetes.
package smoke
