package agent

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/agentapi/respond"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/overlay/gossip"
	"github.com/kithnet/kith/policy/why/hosttrace"
)

// podCIDRRejection returns why this node's pod CIDR was rejected, or "" if it was not.
func (mc *meshComponent) podCIDRRejection() string {
	for _, p := range mc.validatedNodes.Grants().Problems {
		if p.Node == mc.node && p.Kind != overlay.AddressRefused && p.Kind != overlay.CIDRCoversReserved {
			return p.Detail
		}
	}
	return ""
}

// addKeysToReport adds this node's public signing key, the fingerprints of its gossip keys, and the claims (signed key
// advertisements) of other nodes that it rejected.
func (mc *meshComponent) addKeysToReport(r *agentapi.Report) {
	current, _ := mc.localNode.Claim.Current()
	r.Claim = agentapi.Claim{SigningKey: mc.localNode.Claim.SigningKey().String(), Epoch: current.Epoch}
	for _, rejected := range mc.claims.Rejected() {
		r.RejectedClaims = append(r.RejectedClaims, agentapi.RejectedClaim{Node: rejected.Node, Cause: string(rejected.Cause), Count: rejected.Count})
	}
	if keys, err := mc.gossipKeys.Keys(); err == nil {
		for _, key := range keys {
			r.Gossip.Keys = append(r.Gossip.Keys, agentapi.Fingerprint(key))
		}
	}
}

func (mc *meshComponent) addMeshToReport(ctx context.Context, r *agentapi.Report, m *joinedMesh) {
	state := m.engine.State()
	r.Device.MTU = state.Mesh.Lanes[0].MTU
	r.Gossip.Undecryptable = m.gossip.UndecryptableCount()
	nodes := mc.validatedNodes.List()
	r.Gossip.Dropped = gossipDropsByNode(nodes, m.gossip.DropCounts())
	r.Members = engine.DescribeMembers(slices.DeleteFunc(slices.Clone(nodes), mc.routingConfig().Migration.Pending), m.gossip.Members())
	statuses, err := mc.device.Peers(ctx)
	if err != nil {
		r.Diagnostics = append(r.Diagnostics, problems.WithDefaults(agentapi.Problem{
			Code: agentapi.CodeMeshUpdateFailed, Detail: err.Error(),
		}))
	}
	lanes := m.lanes.Status()
	r.Keys = agentapi.Keys{
		Generation: lanes.Generation, Settled: lanes.SettledGeneration, Rotated: lanes.RotatedAt, Next: lanes.NextRotation, WaitsFor: lanes.BlockedBy,
		Requested: lanes.RequestedGeneration,
	}
	r.Peers = engine.DescribePeers(state.Mesh, statuses, lanes.Peers)
	var bypassing []netip.Addr
	engine.DescribePaths(r.Peers, nodes, state, func(routed netip.Addr) bool {
		tunneled := hosttrace.RoutesThroughTunnel(routed)
		if !tunneled {
			bypassing = append(bypassing, routed)
		}
		return tunneled
	})
	r.Diagnostics = append(r.Diagnostics, bypassProblems(bypassing, r.Diagnostics)...)
	for _, p := range m.prober.Paths() {
		r.TunnelPaths = append(r.TunnelPaths, agentapi.TunnelPath{
			Node: p.Node, RoundTrip: p.RoundTrip, Loss: p.Loss, MTU: p.MTU, SilentSince: p.UnresponsiveSince, PeerRecreated: p.RecreatedAt,
		})
	}
}

// bypassProblems returns a problem if there are node IPs that the kernel routes around the tunnel despite Kith's
// routes, unless known already names the conflicting rule.
func bypassProblems(addresses []netip.Addr, known []agentapi.Problem) []agentapi.Problem {
	if len(addresses) == 0 || slices.ContainsFunc(known, func(p agentapi.Problem) bool { return p.Code == agentapi.CodeRouteConflict }) {
		return nil
	}
	detail := fmt.Sprintf("the kernel does not route TCP to node IP %s into the tunnel", addresses[0])
	if more := len(addresses) - 1; more > 0 {
		detail += fmt.Sprintf(", nor to the IPs of %d more nodes", more)
	}
	return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{
		Code: agentapi.CodeNodeTrafficUnencrypted, Detail: detail,
		Effect: "That traffic is dropped, because it would leave unencrypted.",
		Remedy: "Run `ip rule` on the node, and look for a rule before Kith's that selects by port, mark or interface.",
	})}
}

// rotateHandler starts a WireGuard key rotation in the whole mesh.
func (mc *meshComponent) rotateHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		m := mc.joined.Get()
		if m == nil {
			http.Error(w, "this node has not joined the mesh yet", http.StatusServiceUnavailable)
			return
		}
		if m.lanes.Status().Lagging {
			// The other nodes already have the generation that this node would request, so they would keep their keys.
			http.Error(w, "this node's keys are older than those of most other nodes: request the rotation on another node, or when this one has caught up", http.StatusConflict)
			return
		}
		generation, err := m.lanes.RequestRotation()
		if err != nil {
			http.Error(w, err.Error()+"; check that the state directory is writable and has free space", http.StatusServiceUnavailable)
			return
		}
		respond.JSON(w, agentapi.Rotation{Generation: generation}, mc.log)
	})
}

// gossipDropsByNode sums the dropped gossip traffic by cause and by the node that owns the source address.
func gossipDropsByNode(nodes []overlay.Node, all []gossip.DropCount) []agentapi.DropCount {
	names := map[netip.Addr]string{}
	for _, n := range nodes {
		for _, a := range n.UnderlayIPs() {
			names[a] = n.Name
		}
	}
	counts := map[agentapi.DropCount]uint64{} // keyed by Node and Cause only, with Count left zero
	for _, u := range all {
		counts[agentapi.DropCount{Node: names[u.From], Cause: string(u.Cause)}] += u.Count
	}
	var out []agentapi.DropCount
	for u, n := range counts {
		u.Count = n
		out = append(out, u)
	}
	slices.SortFunc(out, func(x, y agentapi.DropCount) int {
		return cmp.Or(cmp.Compare(x.Node, y.Node), cmp.Compare(x.Cause, y.Cause))
	})
	return out
}
