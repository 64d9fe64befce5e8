// Package olderruntime tests Kith's CNI plugin under a container runtime that predates CNI 1.1.0: Debian's containerd
// 1.6. It contains only tests. Current kubelets do not support that release, so the test creates and removes a pod
// sandbox directly through the CRI.
//
// The clusters of package e2e cover newer runtimes, and cni/plugin covers libcni itself.
package olderruntime
