// Package distribution tests Kith on a cluster whose worker runs Debian's kernel in a QEMU guest, with containerd, the
// kubelet and kube-proxy. The CPU is emulated, so the tests assert behavior and not timing.
package distribution
