package firewallcheck

import (
	"errors"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// ReversePathDetector records the IP families in which another firewall checks the reverse path of packets from the
// tunnel. Only those families get the lanes' marks and routing rules, because both add work for every packet.
//
// A family stays recorded until the agent restarts, because a firewall has no rules for a moment while it reloads. The
// zero value is ready to use.
type ReversePathDetector struct {
	mu               sync.Mutex
	recordedFamilies []overlay.Family
}

// Families returns the recorded IP families.
func (d *ReversePathDetector) Families() []overlay.Family {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.recordedFamilies)
}

// SearchBeforeNodesAreKnown searches with sample addresses, so that a restarted agent keeps its routing rules. It
// ignores errors, because the first search with real addresses reports them.
func (d *ReversePathDetector) SearchBeforeNodesAreKnown() {
	meshIPs := []netip.Addr{netip.MustParseAddr("10.244.0.1"), netip.MustParseAddr("fd00:10:244::1")}
	_, _ = d.Search(compile.Network{Nodes: []policy.Node{{MeshIPs: meshIPs}}})
}

// Search records the strict checks of the calling thread's network namespace, and reports those that Kith's marks
// cannot satisfy. Such a check breaks the tunneled traffic to node IPs, and egress gateways. Otherwise it affects only
// the idle lane.
func (d *ReversePathDetector) Search(n compile.Network) (found []agentapi.Problem, failed error) {
	var reported []string
	search := func(sample netwalk.ReversePathSample, problem func(rule string) agentapi.Problem) (strict bool) {
		checks, err := sample.FindChecks()
		failed = errors.Join(failed, err)
		for _, rule := range checks.Conflicts {
			if !slices.Contains(reported, rule) {
				reported, found = append(reported, rule), append(found, problem(rule))
			}
		}
		return checks.Strict
	}
	for _, sample := range featureSamples(n) {
		search(sample, problems.ReversePathConflict)
	}
	for _, own := range n.LocalNode().MeshIPs {
		strict := search(netwalk.ReversePathSample{Source: own.Next(), Destination: own, TunnelOnly: true}, problems.IdleLaneConflict)
		if strict && hasPolicyRouting(overlay.FamilyOf(own)) {
			d.record(overlay.FamilyOf(own))
		}
	}
	return found, failed
}

// featureSamples returns, for each IP family, a sample of the traffic from tunneled node IPs and one of the replies
// from egress gateways. A feature that is not in use has no sample.
func featureSamples(n compile.Network) (samples []netwalk.ReversePathSample) {
	for _, family := range internetSamples() {
		self := addressesOf(n.LocalNode(), family)
		peers := addressesOf(policy.Node{Addresses: n.Exceptions.NodeTraffic.Addresses}, family)
		podTargets := addressesOf(policy.Node{Addresses: n.Exceptions.NodeTraffic.PodTargets}, family)
		switch {
		case len(self.ips) == 0:
		case len(peers.ips) > 0:
			samples = append(samples, netwalk.ReversePathSample{Source: peers.ips[0], Destination: self.ips[0]})
		case len(podTargets.ips) > 0 && self.pod.IsValid():
			samples = append(samples, netwalk.ReversePathSample{Source: podTargets.ips[0], Destination: self.ips[0], TunnelOnly: true})
		}
		i := slices.IndexFunc(n.Egress.RoutedPrefixes, func(p netip.Prefix) bool { return p.Addr().BitLen() == self.pod.BitLen() })
		if i >= 0 {
			samples = append(samples, netwalk.ReversePathSample{Source: n.Egress.RoutedPrefixes[i].Addr(), Destination: self.pod, TunnelOnly: true})
		}
	}
	return samples
}

func (d *ReversePathDetector) record(family overlay.Family) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.recordedFamilies = appendNew(d.recordedFamilies, family)
}

// hasPolicyRouting reports whether the kernel supports routing rules. Adding one would otherwise fail the whole mesh.
func hasPolicyRouting(family overlay.Family) bool {
	_, err := nldump.Rules(map[overlay.Family]int{overlay.IPv4: netlink.FAMILY_V4, overlay.IPv6: netlink.FAMILY_V6}[family])
	return err == nil
}

// AddLaneMarks makes the table mark packets with their lane, if the local node has pods in a recorded family.
func (d *ReversePathDetector) AddLaneMarks(n *compile.Network) {
	if slices.ContainsFunc(n.LocalNode().MeshIPs, func(ip netip.Addr) bool { return slices.Contains(d.Families(), overlay.FamilyOf(ip)) }) {
		n.Exceptions.LaneMarks = overlay.LaneMarks()
	}
}
