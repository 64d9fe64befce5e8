package agent

import (
	"errors"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/internal/hostnet/netwalk"
	"github.com/kithnet/kith/internal/nldump"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/compile"
)

// strictReversePath records the IP families in which another firewall checks the reverse path of packets from the
// tunnel. Only those families get the lanes' marks and routing rules, because both add work for every packet.
//
// A family stays recorded until the agent restarts, because a firewall has no rules for a moment while it reloads. The
// zero value is ready to use.
type strictReversePath struct {
	mu       sync.Mutex
	recorded []overlay.Family
}

func (s *strictReversePath) families() []overlay.Family {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.recorded)
}

// searchBeforeNodesAreKnown searches with sample addresses, so that a restarted agent keeps its routing rules. It ignores
// errors, because the first search with real addresses reports them.
func (s *strictReversePath) searchBeforeNodesAreKnown() {
	_, _ = s.search([]netip.Addr{netip.MustParseAddr("10.244.0.1"), netip.MustParseAddr("fd00:10:244::1")})
}

// search records the strict checks in the family of each of this node's mesh IPs. It returns a warning for each check
// that the marks cannot satisfy.
func (s *strictReversePath) search(meshIPs []netip.Addr) (warnings []agentapi.Problem, failed error) {
	for _, own := range meshIPs {
		checks, err := netwalk.ReversePathSample{Source: own.Next(), Destination: own, TunnelOnly: true}.FindChecks()
		failed = errors.Join(failed, err)
		family := overlay.FamilyOf(own)
		if checks.Strict && hasPolicyRouting(family) {
			s.record(family)
		}
		for _, rule := range checks.Conflicts {
			warnings = append(warnings, problems.IdleLaneConflict(rule))
		}
	}
	return slices.Compact(warnings), failed
}

func (s *strictReversePath) record(family overlay.Family) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.recorded, family) {
		s.recorded = append(s.recorded, family)
	}
}

// hasPolicyRouting reports whether the kernel supports routing rules. Adding one would otherwise fail the whole mesh.
func hasPolicyRouting(family overlay.Family) bool {
	_, err := nldump.Rules(map[overlay.Family]int{overlay.IPv4: netlink.FAMILY_V4, overlay.IPv6: netlink.FAMILY_V6}[family])
	return err == nil
}

// ownMeshIPs returns the local node's IPs on the WireGuard devices.
func ownMeshIPs(n compile.Network) []netip.Addr {
	for _, node := range n.Nodes {
		if node.Name == n.Node {
			return node.Mesh
		}
	}
	return nil
}

// addLaneMarks makes the table mark packets with their lane, if the local node has pods in one of the families.
func addLaneMarks(n *compile.Network, strict []overlay.Family) {
	if slices.ContainsFunc(ownMeshIPs(*n), func(ip netip.Addr) bool { return slices.Contains(strict, overlay.FamilyOf(ip)) }) {
		n.Exceptions.LaneMarks = overlay.LaneMarks()
	}
}
