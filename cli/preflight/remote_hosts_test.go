package preflight

import (
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
)

func TestConnectedHostInPodCIDRStopsInstallation(t *testing.T) {
	const stops = "error PodCIDRCoversHost"
	home := netip.MustParseAddr("10.244.1.20")
	for _, tt := range []struct {
		name, host, want, detail string
		change                   func(*clusterFacts, *node)
	}{
		{"another node's CIDR", "10.244.1.20", stops, "10.244.1.20 is connected to these nodes, but is in the pod CIDRs [10.244.1.0/24] of node n1", nil},
		{"the node's own CIDR", "10.244.0.20", stops, "disconnect it.", nil},
		{"silent since before the preflight", "10.244.1.20", "warning PodCIDRCoversHost", "a deleted pod", func(_ *clusterFacts, n *node) {
			n.facts.RemoteHosts[home], n.factsDelay = 10*time.Second, 5*time.Second
		}},
		{"silent since the start of a slow image pull", "10.244.1.20", stops, "", func(_ *clusterFacts, n *node) {
			n.facts.RemoteHosts[home], n.factsDelay = 4*time.Minute, 5*time.Minute
		}},
		{"a network wider than the pod CIDR", "10.244.1.20", "error PodCIDRCoversHost, warning LocalNetworkOverlap", "", func(_ *clusterFacts, n *node) {
			n.facts.Routes = dockerRoute("10.244.0.0/16")
		}},
		{"IPv6", "fd00:1::20", stops, "of node n1", func(s *clusterFacts, _ *node) {
			for i, cidr := range kithtest.Prefixes("fd00::/64", "fd00:1::/64") {
				s.nodes[i].RequestedPodCIDRs, s.nodes[i].facts.IPv6 = append(s.nodes[i].RequestedPodCIDRs, cidr), true
			}
		}},
		{"outside the pod range", "10.244.9.20", "", "", nil},
		{"in the unassigned range", "10.244.9.20", "warning PodCIDRCoversHost", "a new Node", func(s *clusterFacts, _ *node) {
			s.addresses.PodRanges = kithtest.Prefixes("10.244.0.0/16")
		}},
		{"a node in the unassigned range", "10.244.9.20", "", "", func(s *clusterFacts, _ *node) {
			s.addresses.PodRanges, s.nodes[1].InternalIPs = kithtest.Prefixes("10.244.0.0/16"), kithtest.Addrs("10.244.9.20")
		}},
		{"the node's own network in the unassigned range", "10.244.9.20", "warning LocalNetworkOverlap", "", func(s *clusterFacts, n *node) {
			s.addresses.PodRanges, n.facts.Routes = kithtest.Prefixes("10.244.0.0/16"), dockerRoute("10.244.9.0/24")
		}},
		{"a pod", "10.244.1.20", "", "", func(s *clusterFacts, n *node) { s.podIPs = map[netip.Addr]bool{home: true} }},
		{"an upgrade", "10.244.1.20", "", "", func(_ *clusterFacts, n *node) { n.hasAgent, n.agentReady = true, true }},
		{"a reinstallation", "10.244.1.20", stops, "", func(_ *clusterFacts, n *node) { n.facts.KithConfig = true }},
		{"flannel's device", "10.244.1.0", "error MigrationRequired", "", func(s *clusterFacts, _ *node) { addFlannel(s) }},
		{"a host that flannel does not route", "10.244.0.20", "error MigrationRequired, " + stops, "", func(s *clusterFacts, _ *node) { addFlannel(s) }},
		{"the node's own network", "10.244.1.20", "error RouteConflict", "", func(_ *clusterFacts, n *node) { n.facts.Routes = dockerRoute("10.244.1.0/25") }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := factsWithoutProblems()
			s.nodes[0].facts.RemoteHosts = map[netip.Addr]time.Duration{netip.MustParseAddr(tt.host): 0}
			if tt.change != nil {
				tt.change(s, s.nodes[0])
			}
			checkProblems(t, s, tt.want, tt.detail)
		})
	}
}
