package artifacts

// Component versions that are known to work together.
const (
	KubernetesVersion = "v1.36.3"
	etcdVersion       = "v3.6.8"
	containerdVersion = "v2.4.2"
	runcVersion       = "v1.5.2" // only for the demo's download; see unpackRunc
	pluginsVersion    = "v1.9.1"
	corednsVersion    = "v1.14.2"
	crictlVersion     = "v1.36.0"
	KindVersion       = "v0.33.0"
	pauseVersion      = "3.10.2"
	agnhostVersion    = "2.63.0"

	// newestKubernetesVersion is the newest release that Go 1.26 builds. upstream/newest/go.mod has the same version.
	newestKubernetesVersion = "v1.37.3"

	kineModule = "github.com/k3s-io/kine@v0.16.5"

	// FlannelModule is the Go module whose packages cmd/flanneld imports. e2e/go.mod has the same version.
	FlannelModule = "github.com/flannel-io/flannel@v0.28.11"

	// Versions of the policy engines that package peers compares with Kith.
	KubeNetworkPoliciesVersion = "v0.8.0"
	KubeRouterVersion          = "v2.10.0"
)

// condaKubernetesVersions returns the older Kubernetes releases, which come from conda-forge.
func condaKubernetesVersions() []string { return []string{"v1.30.3", "v1.32.3", "v1.34.3"} }

// Tags that kubeadm must be told, because each Kubernetes release has other defaults.
const (
	EtcdImageTag    = etcdVersion + "-0"
	CoreDNSImageTag = corednsVersion
)

// Names of the images in the cluster.
const (
	PauseImage       = "registry.k8s.io/pause:" + pauseVersion
	CoreDNSImage     = "registry.k8s.io/coredns/coredns:" + corednsVersion
	ConformanceImage = "registry.k8s.io/e2e-test-images/agnhost:2.45"
	AgnhostImage     = "registry.k8s.io/e2e-test-images/agnhost:" + agnhostVersion
	BusyboxImage     = "registry.k8s.io/e2e-test-images/busybox:1.37.0-1"
	FlannelImage     = "docker.io/kithnet/e2e-flannel:local"
	FlowsImage       = "docker.io/kithnet/e2e-flows:local"
	TCPEndImage      = "docker.io/kithnet/e2e-tcpend:local"

	KubeNetworkPoliciesImage = "registry.k8s.io/networking/kube-network-policies:" + KubeNetworkPoliciesVersion
	KubeRouterImage          = "docker.io/cloudnativelabs/kube-router:" + KubeRouterVersion
)
