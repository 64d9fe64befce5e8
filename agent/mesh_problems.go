package agent

import (
	"fmt"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
)

// problems returns the problems of the mesh, including failures to authenticate other nodes.
func (mc *meshComponent) problems() []agentapi.Problem {
	out := mc.claims.Problems()
	grants := mc.validatedNodes.Grants()
	for _, p := range grants.Problems {
		out = append(out, engine.Diagnose(p))
	}
	if detail := mc.gossipKeys.Problem(); detail != "" {
		out = append(out, problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeGossipKeyWanted, Detail: detail}))
	}
	if detail := mc.gossipKeys.MissingSecretReason(); detail != "" {
		out = append(out, problems.WithDefaults(agentapi.Problem{
			Code: agentapi.CodeGossipKeyWanted, Detail: detail,
			Effect: "Agents keep their gossip keys, but new nodes cannot join, and keys can be neither rotated nor accepted.",
			Remedy: "The agents restore it within 15 seconds. If they cannot, run `kubectl -n " + agentNamespace() +
				" create secret generic kith-gossip --from-literal=key=$(head -c 32 /dev/urandom | base64)`.",
		}))
	}
	if detail := mc.nodeWatch.AnnotationRejection(); detail != "" {
		out = append(out, problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeNodeWriteRefused, Detail: detail}))
	}
	for _, detail := range mc.admissionCheck.Problems() { // each text includes its effect and remedy
		out = append(out, problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeAdmissionPolicyIneffective, Detail: detail}))
	}
	if m := mc.joined.Get(); m != nil {
		out = append(out, mc.joinedProblems(m, grants.Nodes)...)
	}
	return out
}

// joinedProblems returns the problems that a node can have only after it has joined gossip.
func (mc *meshComponent) joinedProblems(m *joinedMesh, nodes []overlay.Node) []agentapi.Problem {
	state, paths := m.engine.State(), m.prober.Paths()
	out := slices.Concat(m.routeMonitor.Problems(), mc.nodeTrafficProblems(state, nodes), engine.UnreachablePeers(paths, mc.cfg.WireGuard.Port),
		engine.BlockedGossip(nodes, paths, m.gossip.DialFailures(), mc.cfg.Gossip.Port), engine.UnreachableHubs(state.Sites, paths, time.Now()),
		m.lanes.Problems())
	for _, p := range state.Problems {
		out = append(out, engine.Diagnose(p))
	}
	if state.Up && state.Error != "" {
		out = append(out, problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodeMeshUpdateFailed,
			Detail: state.Error,
			Effect: "Existing tunnels keep working, but keys do not rotate.",
			Remedy: "Check that the state directory is writable and has free space.",
		}))
	}
	if detail := mc.localNode.NotReadyReason(); detail != "" {
		out = append(out, problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeUnderlayAddressLost, Detail: detail}))
	} else if ip, lost := mc.localNode.LostIP(); lost {
		out = append(out, problems.WithDefaults(agentapi.Problem{
			Code: agentapi.CodeUnderlayAddressLost, Cause: agentapi.CauseTrafficLost,
			Detail: fmt.Sprintf("the Node lists %s, but no interface has that IP", ip),
			Effect: "Nothing reaches the node at that IP, and the node and its pods may not reach other hosts in that IP family.",
			Remedy: "Restore the address, or remove it from the Node, for example with the kubelet's --node-ip.",
		}))
	}
	recentDrops := m.gossip.RecentDropCounts(problems.Of(agentapi.CodeGossipDropped).Retention)
	for _, d := range gossipDropsByNode(nodes, recentDrops) {
		if d.Node != "" {
			out = append(out, problems.WithDefaults(agentapi.Problem{
				Code:   agentapi.CodeGossipDropped,
				Object: "node " + d.Node,
				Detail: "gossip from its address exceeded a limit and was dropped: " + d.Cause,
			}))
		}
	}
	return out
}
