package compile

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/internal/base"
	"github.com/kithnet/kith/policy/compile/internal/rule"
	"github.com/kithnet/kith/policy/ruleset"
)

// addOwnNodePortRules keeps the node IP as the source when this node connects to one of its own NodePorts, and the
// backend is a pod on another node. Kubernetes' tests expect that for externalTrafficPolicy: Local.
//
// The pod's replies then go to the node IP, and must return through the tunnel. The connection therefore gets the mesh
// IP, like all other traffic from a node to remote pods, unless all of these are true:
//   - Both nodes advertise encryptNodes and are in the same site. Across sites, private node IPs may be ambiguous.
//   - The source port is not exempt from encryption.
//   - The source is the node IP by which policies match the mesh IP, so that both get the same verdict.
func (r *exceptionRules) addOwnNodePortRules(f ipFamily) {
	network := r.writer.current
	if len(network.Exceptions.NodeTraffic.Addresses) == 0 {
		return // the sets of node encryption do not exist
	}
	var nodeIPs []netip.Addr
	for _, n := range network.Nodes {
		if n.Name != network.Node {
			continue
		}
		for _, mesh := range n.MeshIPs {
			nodeIPs = append(nodeIPs, n.NodeIPForMeshIP(mesh, policy.Accept))
		}
	}
	source, ok := r.acquirePrefixList(f, hostPrefixes(nodeIPs))
	if !ok {
		return
	}
	sourcePortNotIn := func(set string) ruleset.Lookup {
		return ruleset.Lookup{Fields: []ruleset.Field{ruleset.L4Proto, ruleset.SourcePort}, Op: ruleset.NotEqual, Set: set}
	}
	for _, device := range Devices {
		r.add(base.ChainMeshNAT, rule.New(
			rule.OutInterface(device), rule.InSet(source, f.source), rule.InSet(f.localNodeIPSet, f.source),
			rule.InSet(f.localNodeIPSet, f.dialed), rule.InSet(f.sameSitePodsSet, f.destination),
			sourcePortNotIn(ruleset.SetExemptPorts), sourcePortNotIn(ruleset.SetSiteExemptPorts),
			ruleset.KeepSource{Field: f.source},
		))
	}
}

// sameSitePodCIDRs returns the pod CIDRs of the nodes in this site that exchange node traffic with this node through
// the tunnel. It omits an IP family in which a node has no tunneled IP, because that node has no routes to node IPs of
// that family.
func (n Network) sameSitePodCIDRs() []netip.Prefix {
	tunneled := map[netip.Addr]bool{}
	for _, addr := range n.Exceptions.NodeTraffic.SameSite {
		tunneled[addr] = true
	}
	var out []netip.Prefix
	for _, node := range n.Nodes {
		for _, cidr := range node.PodCIDRs {
			if slices.ContainsFunc(node.Addresses, func(a netip.Addr) bool { return tunneled[a] && a.Is4() == cidr.Addr().Is4() }) {
				out = append(out, cidr)
			}
		}
	}
	return out
}
