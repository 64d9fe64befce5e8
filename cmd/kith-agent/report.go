package main

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cmd/kith-agent/internal/inspect"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/inventory"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/overlay/gossip"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/nft"
)

// notReadyReasons returns why this node does not enforce policies or cannot start pods yet. It returns nil if the node
// is ready.
func (a *agent) notReadyReasons() []string {
	var reasons []string
	if e := a.enforcer.Enforcement(); !e.Enforcing {
		reason := "policies are not loaded: waiting for the API server to list nodes, namespaces, pods and policies"
		if e.Apply.Error != "" {
			reason = "policies are not loaded: " + e.Apply.Error
		}
		reasons = append(reasons, reason)
	}
	if m := a.joined.Get(); m == nil {
		reasons = append(reasons, "mesh is not up: "+cmp.Or(a.self.Obstacle(), "waiting for this node's address and the gossip key"))
	} else if s := m.engine.State(); !s.Up {
		reasons = append(reasons, "mesh is not up: "+cmp.Or(s.Error, a.podCIDRRejection(), "waiting for this node's pod CIDR (check that kube-controller-manager runs with --allocate-node-cidrs)"))
	} else if s.Mesh.NodeRoutesDeferred {
		reasons = append(reasons, "traffic to other nodes' IPs is not encrypted yet: its routes are added after the policies")
	}
	return reasons
}

// podCIDRRejection returns why this node's pod CIDR was rejected, or "" if it was not.
func (a *agent) podCIDRRejection() string {
	for _, p := range a.grantedNodes.Grants().Problems {
		if p.Node == a.node && p.Kind != overlay.AddressRefused && p.Kind != overlay.CIDRCoversReserved {
			return p.Detail
		}
	}
	return ""
}

func (a *agent) statusHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		report := a.report(r.Context())
		report.Guard = a.metrics.Guard()
		if err := json.NewEncoder(w).Encode(report); err != nil {
			a.log.Debug("failed to send the status response", "error", err)
		}
	})
}

func (a *agent) report(ctx context.Context) agentapi.Report {
	e := a.enforcer.Enforcement()
	r := agentapi.Report{
		Node: a.node, Version: version, Started: a.started, Reasons: a.notReadyReasons(), EncryptNodes: a.cfg.EncryptNodes,
		Identities: e.Counts.Identities, Policies: e.Counts.Policies, Subjects: e.Counts.Subjects, Attachments: e.Counts.Attachments, Elements: e.Counts.Elements,
		Apply: e.Apply, Diagnostics: a.diagnostics(), SelfCheck: a.selfCheck.State(),
	}
	r.Ready, r.SelfCheck.Undone, r.Audit.Policies = len(r.Reasons) == 0, e.Undone.Count, e.Counts.Audited
	r.Audit.Denied, r.Audit.Allowed = a.flows.Audited()
	r.Audit.Terms, r.Audit.Clock = e.Terms, time.Now()
	r.Sampled = a.flows.Sampled()
	a.reportTrust(&r)
	public, _ := a.keys.Public()
	r.Device = agentapi.Device{
		Name: compile.Devices[0], Kind: string(a.device.Kind()), Port: int(a.cfg.WireGuard.Port), PublicKey: public[0].String(),
	}
	if m := a.joined.Get(); m != nil {
		a.reportMesh(ctx, &r, m)
	}
	r.Problems = agentapi.ProblemTexts(r.Diagnostics)
	return r
}

// reportTrust adds this node's signing key and gossip keys, and the claims that it rejected, to the report.
func (a *agent) reportTrust(r *agentapi.Report) {
	current, _ := a.self.Claim.Current()
	r.Claim = agentapi.Claim{SigningKey: a.self.Claim.SigningKey().String(), Epoch: current.Epoch}
	for _, refused := range a.claims.Rejected() {
		r.Refused = append(r.Refused, agentapi.Refused{Node: refused.Node, Cause: string(refused.Cause), Count: refused.Count})
	}
	if keys, err := a.gossipKeys.Keys(); err == nil {
		for _, key := range keys {
			r.Gossip.Keys = append(r.Gossip.Keys, agentapi.Fingerprint(key))
		}
	}
}

func (a *agent) reportMesh(ctx context.Context, r *agentapi.Report, m *joinedMesh) {
	state := m.engine.State()
	r.Device.MTU = state.Mesh.Lanes[0].MTU
	r.Gossip.Undecryptable = m.gossip.Undecryptable()
	nodes := a.grantedNodes.List()
	r.Gossip.Dropped = gossipDropsByNode(nodes, m.gossip.Dropped())
	r.Gossip.Strangers, r.Gossip.Unheard = r.Gossip.Undecryptable, r.Gossip.Dropped
	r.Members = engine.Members(slices.DeleteFunc(slices.Clone(nodes), a.routingConfig().Migration.Pending), m.gossip.Members())
	statuses, err := a.device.Peers(ctx)
	if err != nil {
		r.Diagnostics = append(r.Diagnostics, agentapi.Problem{Code: agentapi.CodeMeshUpdateFailed, Severity: agentapi.SeverityWarning, Detail: err.Error()})
	}
	lanes := m.lanes.Status()
	r.Keys = agentapi.Keys{
		Generation: lanes.Generation, Settled: lanes.Settled, Rotated: lanes.Rotated, Next: lanes.Next, WaitsFor: lanes.HeldBy,
	}
	r.Peers = engine.Peers(state.Mesh, statuses, lanes.Peers)
	engine.DescribePaths(r.Peers, nodes, state, inspect.Tunnels)
	for _, p := range m.prober.Paths() {
		r.Ways = append(r.Ways, agentapi.Way{
			Node: p.Node, RoundTrip: p.RoundTrip, Loss: p.Loss, MTU: p.MTU, SilentSince: p.Silent, PeerRemade: p.Remade,
		})
	}
}

// rotateHandler starts a WireGuard key rotation in the whole mesh.
func (a *agent) rotateHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		m := a.joined.Get()
		if m == nil {
			http.Error(w, "this node has not joined the mesh yet", http.StatusServiceUnavailable)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		if err := json.NewEncoder(w).Encode(agentapi.Rotation{Generation: m.lanes.Rotate()}); err != nil {
			a.log.Debug("failed to send the key rotation response", "error", err)
		}
	})
}

// inventoryHandler serves a dump of this node's state for `kith sysdump`.
func (a *agent) inventoryHandler() http.Handler {
	return inventory.Handler(a.log,
		inventory.Source{File: "table.txt", Write: nft.Print},
		inventory.Source{File: "peers.txt", Write: a.device.Print},
		inventory.JSON("pods.json", func(context.Context) ([]cni.Attachment, error) { return a.ipam.List(), nil }),
		inventory.Source{File: "metrics.txt", Write: a.metrics.Print},
	)
}

// gossipDropsByNode sums the dropped gossip traffic by cause and by the node that owns the source address.
func gossipDropsByNode(nodes []overlay.Node, all []gossip.Dropped) []agentapi.Dropped {
	names := map[netip.Addr]string{}
	for _, n := range nodes {
		for _, a := range n.Underlay() {
			names[a] = n.Name
		}
	}
	counts := map[agentapi.Dropped]uint64{} // the keys' Count is zero
	for _, u := range all {
		counts[agentapi.Dropped{Node: names[u.From], Cause: string(u.Cause)}] += u.Count
	}
	var out []agentapi.Dropped
	for u, n := range counts {
		u.Count = n
		out = append(out, u)
	}
	slices.SortFunc(out, func(x, y agentapi.Dropped) int {
		return cmp.Or(cmp.Compare(x.Node, y.Node), cmp.Compare(x.Cause, y.Cause))
	})
	return out
}
