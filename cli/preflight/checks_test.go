package preflight

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/nodetask"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
)

func factsWithoutProblems() *clusterFacts {
	s := &clusterFacts{cfg: config.Default(), version: "v1.30.0-eks-1", policies: map[string][]string{}}
	for i := range 2 {
		name, ip := fmt.Sprint("n", i), netip.AddrFrom4([4]byte{192, 0, 2, byte(i + 1)})
		s.nodes = append(s.nodes, &node{
			Node: overlay.Node{Name: name, UID: name, RequestedPodCIDRs: kithtest.Prefixes(fmt.Sprintf("10.244.%d.0/24", i)), InternalIPs: []netip.Addr{ip}},
			info: corev1.NodeSystemInfo{OperatingSystem: "linux", Architecture: "arm64", KernelVersion: "5.10.0-8-arm64", ContainerRuntimeVersion: "containerd://1.6.20~ds1"},
			facts: &nodetask.Facts{
				KubeProxy: true, Underlay: ip, MTU: 1500, Runtime: nodetask.Runtime{BinDirs: []string{"/opt/cni/bin"}, ConfDir: "/etc/cni/net.d"},
				Routes: []nodetask.Route{{To: netip.MustParsePrefix("10.0.0.0/8"), Interface: "vpn0"}},
			},
		})
	}
	return s
}

// addFlannel adds flannel's CNI configuration and routes, and a pod that uses them, to every node. It does not add
// flannel's DaemonSet.
func addFlannel(s *clusterFacts) {
	for i, n := range s.nodes {
		n.pods, n.facts.CNIConfigs = []string{"default/web"}, []string{"10-flannel.conflist"}
		n.facts.Routes = []nodetask.Route{{To: s.nodes[1-i].RequestedPodCIDRs[0], Interface: "flannel.1"}}
	}
}

func dockerRoute(subnet string) []nodetask.Route {
	return []nodetask.Route{{To: netip.MustParsePrefix(subnet), Interface: "docker0", Connected: true}}
}

func TestPreflightRecommendsDirectDigestsAbove50Nodes(t *testing.T) {
	for _, tt := range []struct {
		nodes     int
		annotated bool
		warnings  int
	}{{50, true, 0}, {51, true, 1}, {51, false, 0}} {
		s, f := &clusterFacts{nodes: make([]*node, tt.nodes)}, findings{}
		s.cfg.Policy.AnnotatedDigests = tt.annotated
		if s.checkSize(f); len(f) != tt.warnings {
			t.Errorf("%d nodes, annotated digests %t: got %v, want %d warnings", tt.nodes, tt.annotated, f.sorted(), tt.warnings)
		}
	}
}

func TestPreflightReportsProblemForEachFault(t *testing.T) {
	const policies = "networkpolicies.networking.k8s.io"
	for _, tt := range []struct {
		want, detail string
		change       func(s *clusterFacts, n *node)
	}{
		{"", "", func(*clusterFacts, *node) {}},
		{"error KubernetesVersion", "v1.29.9", func(s *clusterFacts, _ *node) { s.version = "v1.29.9+k3s1" }},
		{"error NodeUnchecked", "no Nodes", func(s *clusterFacts, _ *node) { s.nodes = nil }},
		{"error NodeUnchecked", "ImagePullBackOff", func(_ *clusterFacts, n *node) { n.facts, n.inspectErr = nil, errors.New("ImagePullBackOff") }},
		{"error NodeUnchecked", "Nodes:  n0, n1\n  Remedy: Import", func(s *clusterFacts, _ *node) {
			for i, n := range s.nodes {
				n.facts, n.inspectErr = nil, fmt.Errorf("%w: no reply to port %d", cluster.ErrImageMissing, 40000+i)
			}
		}},
		{"error NodeUnreachable", "Nodes:  n0", func(_ *clusterFacts, n *node) { n.facts, n.inspectErr = nil, nodepod.ErrNodeUnreachable }},
		{"error NodeUnchecked, error NodeUnreachable", "no node is reachable", func(s *clusterFacts, n *node) {
			s.nodes = s.nodes[:1]
			n.facts, n.inspectErr = nil, nodepod.ErrNodeUnreachable
		}},
		{"error MountPropagation", "make-rshared", func(_ *clusterFacts, n *node) { n.facts, n.inspectErr = nil, nodepod.ErrPrivateMounts }},
		{"warning NodeUnsupported", "windows", func(_ *clusterFacts, n *node) { n.info.OperatingSystem, n.facts = "windows", nil }},
		{"error PodCIDRMissing", "", func(_ *clusterFacts, n *node) { n.RequestedPodCIDRs = nil }},
		{"error PodCIDRRejected", "10.244.1.0/24", func(s *clusterFacts, n *node) { n.RequestedPodCIDRs = s.nodes[1].RequestedPodCIDRs }},
		{"error NodeAddressRefused", "--node-ip", func(s *clusterFacts, n *node) { n.InternalIPs = s.nodes[1].InternalIPs }},
		{"error NodeAddressRefused", "--node-ip", func(_ *clusterFacts, n *node) { n.InternalIPs[0] = netip.MustParseAddr("127.0.1.1") }},
		{"error NodeAddressRefused", "--node-ip", func(s *clusterFacts, n *node) { // in the pod range, but in no pod CIDR
			s.addresses.PodRanges, n.InternalIPs = kithtest.Prefixes("10.0.0.0/8"), kithtest.Addrs("10.0.2.15")
			s.nodes[1].InternalIPs = n.InternalIPs
		}},
		{"error PodCIDRRejected", "it is in pod CIDR", func(s *clusterFacts, _ *node) { s.nodes[1].InternalIPs[0] = netip.MustParseAddr("10.244.0.9") }},
		{"error KernelFeatureMissing", "not permitted", func(s *clusterFacts, _ *node) {
			s.cfg.WireGuard.Implementation, s.nodes = config.ImplementationKernel, s.nodes[:1]
			s.nodes[0].facts.WireGuardError = "operation not permitted"
		}},
		{"error KernelVersion", "5.4.0", func(_ *clusterFacts, n *node) { n.info.KernelVersion = "5.4.0-200-generic" }},
		{"error RuntimeVersion", "cri-o 1.23.1", func(_ *clusterFacts, n *node) { n.info.ContainerRuntimeVersion = "cri-o://1.23.1" }},
		{"error KernelFeatureMissing", "CONFIG_NFT_CT", func(_ *clusterFacts, n *node) { n.facts.NftablesError = "CONFIG_NFT_CT" }},
		{"warning KernelFeatureMissing", "nft_log", func(_ *clusterFacts, n *node) { n.facts.OptionalErrors = []string{"nft_log"} }},
		{"error KernelFeatureMissing", "CONFIG_WIREGUARD", func(s *clusterFacts, _ *node) { s.cfg.WireGuard.Implementation = config.ImplementationKernel }},
		{"", "", func(_ *clusterFacts, n *node) { n.facts.KernelWireGuard, n.facts.TUNError = true, "denied" }},
		{"warning PodCIDRFamilyMissing", "no IPv6 pod CIDR, although other Nodes have one\n  Nodes:  n1", func(_ *clusterFacts, n *node) {
			n.RequestedPodCIDRs, n.facts.IPv6 = append(n.RequestedPodCIDRs, netip.MustParsePrefix("fd00::/64")), true
		}},
		{"error KernelFeatureMissing, warning PodCIDRFamilyMissing", "IPv6 is disabled", func(_ *clusterFacts, n *node) {
			n.RequestedPodCIDRs = append(n.RequestedPodCIDRs, netip.MustParsePrefix("fd00::/64"))
		}},
		{"warning CNIDirectory", "no crio", func(_ *clusterFacts, n *node) { n.facts.Runtime = nodetask.Runtime{Error: "no crio"} }},
		{"error CNIDirectory", "/var/net.d", func(_ *clusterFacts, n *node) { n.facts.Runtime.ConfDir = "/var/net.d" }},
		{"warning LocalNetworkOverlap", "10.244.0.0/16 of docker0", func(_ *clusterFacts, n *node) { n.facts.Routes = dockerRoute("10.244.0.0/16") }},
		{"warning LocalNetworkOverlap", "10.244.9.0/24 of docker0", func(s *clusterFacts, n *node) { // no node has this CIDR yet
			s.cfg.PodCIDRs = kithtest.Prefixes("10.244.0.0/16")
			n.facts.Routes = dockerRoute("10.244.9.0/24")
		}},
		{"", "", func(s *clusterFacts, n *node) { // the kernel adds a route for a /128 address, which has no other hosts
			s.addresses.PodRanges = kithtest.Prefixes("10.244.0.0/16", "fd00::/48")
			n.facts.Routes = []nodetask.Route{{To: netip.MustParsePrefix("fd00::a/128"), Interface: "kube-ipvs0", Connected: true}}
		}},
		{"error RouteConflict", "docker0", func(_ *clusterFacts, n *node) { n.facts.Routes = dockerRoute("10.244.1.0/25") }},
		{"", "", func(_ *clusterFacts, n *node) { n.facts.Routes = dockerRoute("172.17.0.0/16") }},
		{"error MTU", "underlay.mtu is 9000", func(s *clusterFacts, _ *node) { s.cfg.Underlay.MTU = 9000 }},
		{"warning PodsNotAttached", "default/web", func(_ *clusterFacts, n *node) { n.pods = []string{"default/web"} }},
		{"", "", func(s *clusterFacts, n *node) { // Kith is already installed: an upgrade
			n.hasAgent = true
			n.pods = []string{"default/web"}
			n.facts.KithConfig = true
			n.facts.CNIConfigs = []string{"10-old.conf"}
			s.policies[policies] = []string{"default/deny"}
		}},
		{"error MigrationRequired, warning PoliciesWillBeEnforced", "flannel", func(s *clusterFacts, _ *node) {
			addFlannel(s)
			s.policies[policies] = []string{"default/deny"}
		}},
		{"error OutageRequired", "k3s enables or disables", func(s *clusterFacts, n *node) { addFlannel(s); n.info.KubeletVersion = "v1.31.2+k3s1" }},
		{"error OutageRequired", "n0 has no route", func(s *clusterFacts, n *node) { addFlannel(s); n.facts.Routes = nil }},
		{"error OutageRequired", "single node", func(s *clusterFacts, _ *node) {
			s.nodes, s.pluginDaemonSets = s.nodes[:1], []PluginDaemonSet{{Plugin: Flannel}}
		}},
		{"error OutageRequired", "Cilium provides the pod network, and cannot run beside Kith: it uses its own IPAM", func(s *clusterFacts, n *node) {
			s.pluginDaemonSets = []PluginDaemonSet{{Plugin: cilium}}
			n.podsOutsideCIDR = 1
			s.policies[policies] = []string{"default/deny"}
		}},
	} {
		s := factsWithoutProblems()
		tt.change(s, s.nodes[0])
		r := s.evaluate()
		var got []string
		for _, p := range r.Problems {
			got = append(got, fmt.Sprint(p.Severity, " ", p.Code))
		}
		var text strings.Builder
		if r.Print(&text); strings.Join(got, ", ") != tt.want || !strings.Contains(text.String(), tt.detail) || r.Passed == strings.HasPrefix(tt.want, "error") {
			t.Errorf("want %q with %q, got passed=%v:\n%s", tt.want, tt.detail, r.Passed, &text)
		}
	}
}

func TestFlannelClusterQualifiesForLiveMigration(t *testing.T) {
	s := factsWithoutProblems()
	addFlannel(s)
	if r := s.evaluate().Without(problems.PreflightMigrationRequired); !r.Passed || !slices.Equal(r.Previous.Interfaces, []string{"flannel.1"}) {
		t.Errorf("got report %+v with plugin %+v, want it to pass with interface flannel.1", r, r.Previous)
	}
}
