package preflight

import (
	"net/netip"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

func TestConnectedHostInPodCIDRStopsInstallation(t *testing.T) {
	const stops = "error PodCIDRCoversHost"
	for _, tt := range []struct {
		name, host, want, detail string
		change                   func(*clusterFacts, *node)
	}{
		{"another node's CIDR", "10.244.1.20", stops, "10.244.1.20 is connected to these nodes, but is in the pod CIDRs [10.244.1.0/24] of node n1", nil},
		{"the node's own CIDR", "10.244.0.20", stops, "--skip-preflight", nil},
		{"IPv6", "fd00:1::20", stops, "of node n1", func(s *clusterFacts, _ *node) {
			for i, cidr := range kithtest.Prefixes("fd00::/64", "fd00:1::/64") {
				s.nodes[i].RequestedPodCIDRs, s.nodes[i].facts.IPv6 = append(s.nodes[i].RequestedPodCIDRs, cidr), true
			}
		}},
		{"outside the pod range", "10.244.9.20", "", "", nil},
		{"in the unassigned range", "10.244.9.20", "warning PodCIDRCoversHost", "a new Node", func(s *clusterFacts, _ *node) {
			s.addresses.PodRanges = kithtest.Prefixes("10.244.0.0/16")
		}},
		{"a pod", "10.244.1.20", "", "", func(s *clusterFacts, n *node) { s.podIPs = map[netip.Addr]bool{n.facts.RemoteHosts[0]: true} }},
		{"an upgrade", "10.244.1.20", "", "", func(_ *clusterFacts, n *node) { n.hasAgent, n.agentReady = true, true }},
		{"a reinstallation", "10.244.1.20", stops, "", func(_ *clusterFacts, n *node) { n.facts.KithConfig = true }},
		{"flannel's device", "10.244.1.0", "error MigrationRequired", "", func(s *clusterFacts, _ *node) { addFlannel(s) }},
		{"a host that flannel does not route", "10.244.0.20", "error MigrationRequired, " + stops, "", func(s *clusterFacts, _ *node) { addFlannel(s) }},
		{"the node's own network", "10.244.1.20", "error RouteConflict", "", func(_ *clusterFacts, n *node) { n.facts.Routes = dockerRoute("10.244.1.0/25") }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := factsWithoutProblems()
			s.nodes[0].facts.RemoteHosts = []netip.Addr{netip.MustParseAddr(tt.host)}
			if tt.change != nil {
				tt.change(s, s.nodes[0])
			}
			checkProblems(t, s, tt.want, tt.detail)
		})
	}
}
