// Package ipvs runs the scenario of package matrix with a worker whose kube-proxy is in IPVS mode. The worker is a QEMU
// guest with the oldest supported kernel. The other node uses the nftables mode, because the host's kernel may lack IPVS.
// The guest also runs the scenario of package ends, because it has kernel WireGuard too.
package ipvs
