// Package podrange tests the guard of the part of the pod range that no known Node has. Its cluster has the pod range of
// many guides for kubeadm, and a Node that joins repeatedly, so the test cannot share a cluster.
package podrange
