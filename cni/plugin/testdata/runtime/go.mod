module github.com/kithnet/kith/cni/plugin/testdata/runtime

go 1.26

// The libcni version in containerd 1.x, CRI-O up to 1.30 and cri-dockerd. It supports CNI results up to 1.0.0.
require github.com/containernetworking/cni v1.1.2
