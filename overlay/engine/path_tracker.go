package engine

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/overlay/rotation"
	"github.com/kithnet/kith/task"
)

type (
	// Prober sends probes to nodes through the tunnel.
	Prober interface {
		// Follow sets this node's mesh IPs and the nodes to probe.
		Follow(own []netip.Addr, to []path.Destination) error
		Paths() []path.Path
	}
	// Rules manages the nftables rules that drop ICMP errors that report an MTU below a path MTU that probes have
	// confirmed. Each confirmed path MTU is a Proof.
	Rules interface {
		// Proved returns the confirmed path MTUs that the previous agent process left in the nftables rules.
		Proved(context.Context) []Proof
		SetProved([]Proof)
		// Contradictions returns, for each Proof, the number of dropped ICMP errors that reported a lower MTU. Several
		// Proofs may share one counter.
		Contradictions([]Proof) (map[Proof]uint64, error)
	}
	// Carrier returns two underlay MTUs for an endpoint: the limit of the local route, and the kernel's cached path
	// MTU, which ICMP errors can lower.
	Carrier func(endpoint netip.AddrPort) (limit, cachedMTU int, err error)
)

// PathTracker tells the Prober which nodes to probe, and passes the path MTUs that the probes confirm to the nftables
// Rules. Set the exported fields before calling Run.
type PathTracker struct {
	Log     *slog.Logger
	Mesh    func() overlay.Mesh
	Members func() []overlay.Member
	Peers   PeerLister
	Carrier Carrier
	Prober  Prober
	Rules   Rules
	// Changed fires when the mesh may have changed, so that a new node is probed immediately.
	Changed <-chan struct{}

	evidence *pmtuEvidence
}

// peerPollInterval is how often the WireGuard peers are polled. Polling is needed because WireGuard sends no events for
// its byte counters.
const peerPollInterval = 5 * time.Second

// minPeerPollInterval is the minimum time between two polls, however often the mesh changes.
const minPeerPollInterval = time.Second

// Run calls Track periodically and after each mesh change, until ctx is canceled.
func (t *PathTracker) Run(ctx context.Context) error {
	logged := ""
	for {
		if err := t.Track(ctx); err == nil {
			logged = ""
		} else if ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			t.Log.Warn("failed to probe the paths to other nodes", "error", err)
		}
		minDelay := time.After(minPeerPollInterval)
		select {
		case <-ctx.Done():
			return nil
		case <-t.Changed:
		case <-task.Beat(peerPollInterval):
		}
		select {
		case <-ctx.Done():
			return nil
		case <-minDelay:
		}
	}
}

// Track updates the probe targets, and updates the Rules if the confirmed path MTUs have changed. It is not safe for
// concurrent use.
func (t *PathTracker) Track(ctx context.Context) error {
	if t.evidence == nil {
		before := t.Rules.Proved(ctx)
		t.evidence = &pmtuEvidence{inherited: before, confirmed: before, agentStart: time.Now()}
	}
	mtus, mesh := t.evidence, t.Mesh()
	peers, err := t.Peers.Peers(ctx)
	if err != nil {
		return err
	}
	doubted, err := mtus.contradictedAddresses(t.Rules.Contradictions)
	if err != nil {
		t.Log.Debug("failed to read ICMP drop counters; path MTU changes may be detected late", "error", err)
	}
	all := probeTargets(mesh, peers, t.Members(), t.Carrier)
	err = t.Prober.Follow(mesh.OwnAddresses(), markForReprobe(all, peers, mesh, doubted))
	now := time.Now()
	if proved := mtus.mergeInherited(mtus.confirmedUnderlayMTUs(mesh, peers, t.Prober.Paths(), now), now); !slices.Equal(proved, mtus.confirmed) {
		t.Rules.SetProved(proved)
		mtus.confirmed = proved
	}
	return err
}

// probeTargets returns a target for each peer that shares an IP family with this node. The target's address is the
// peer's first mesh IP in a shared family. Each target combines the peer's status on both WireGuard devices, because
// probes simply follow the route, to whichever device it uses.
func probeTargets(mesh overlay.Mesh, peers []overlay.PeerStatus, members []overlay.Member, underlayMTU Carrier) []path.Destination {
	names := nodeNamesByKey(mesh)
	received := map[string]int64{}
	endpoints, session := map[string]netip.AddrPort{}, map[string]bool{}
	for _, p := range peers {
		session[names[p.Key]] = session[names[p.Key]] || time.Since(p.LastHandshake) < rotation.RejectAfterTime
		received[names[p.Key]] += p.ReceivedBytes
		if p.Endpoint.IsValid() {
			endpoints[names[p.Key]] = p.Endpoint
		}
	}
	alive := map[string]bool{}
	for _, m := range members {
		alive[m.Name] = m.Alive
	}
	sessions := laneSessions(mesh, peers)
	var out []path.Destination
	routes := map[netip.Prefix]overlay.Route{}
	for _, r := range slices.Backward(mesh.PodRoutes()) {
		if r.Src.IsValid() {
			routes[r.CIDR] = r
		}
	}
	for _, p := range mesh.Lanes[0].Peers {
		if route, ok := firstUsableRoute(routes, p.AllowedIPs); ok {
			limit, hint := probeSizes(route.MTU, endpoints[p.Name], underlayMTU)
			out = append(out, path.Destination{Address: overlay.MeshAddress(route.CIDR), Target: path.Target{
				Name: p.Name, Limit: limit, Hint: hint, Received: received[p.Name], Alive: alive[p.Name], NoSession: !session[p.Name],
				Sessions: sessions[p.Name],
			}})
		}
	}
	return out
}

// laneSessions returns the state of the sessions on both WireGuard devices, by node name.
func laneSessions(mesh overlay.Mesh, peers []overlay.PeerStatus) map[string][claim.Lanes]path.LaneSession {
	hasSession, protected := make(map[claim.Key]bool, len(peers)), map[string]bool{}
	for _, p := range peers {
		hasSession[p.Key] = time.Since(p.LastHandshake) < rotation.RejectAfterTime
	}
	for _, lane := range mesh.Lanes {
		for _, p := range lane.Peers {
			protected[p.Name] = protected[p.Name] || !p.Preshared.IsZero()
		}
	}
	out := make(map[string][claim.Lanes]path.LaneSession, len(protected))
	for i, lane := range mesh.Lanes {
		for _, p := range lane.Peers {
			sessions := out[p.Name]
			switch {
			case !hasSession[p.Key]:
			case protected[p.Name] && p.Preshared.IsZero():
				sessions[i] = path.LaneUnprotected
			default:
				sessions[i] = path.LaneUp
			}
			out[p.Name] = sessions
		}
	}
	return out
}

// firstUsableRoute returns the route to the first of cidrs that has one.
func firstUsableRoute(routes map[netip.Prefix]overlay.Route, cidrs []netip.Prefix) (overlay.Route, bool) {
	for _, cidr := range cidrs {
		if r, ok := routes[cidr]; ok {
			return r, true
		}
	}
	return overlay.Route{}, false
}

// probeSizes returns two packet sizes for probing endpoint. limit is the largest packet that this node can send into
// the tunnel. hint is the largest packet that fits the kernel's cached path MTU, or zero if that is unknown. The hint
// is only a reason to probe, and does not limit the probes.
func probeSizes(mtu int, endpoint netip.AddrPort, underlayMTU Carrier) (limit, hint int) {
	if !endpoint.IsValid() {
		return mtu, 0
	}
	routeMTU, cachedMTU, err := underlayMTU(endpoint)
	if err != nil {
		return mtu, 0
	}
	return min(mtu, overlay.Fits(routeMTU, endpoint)), overlay.Fits(cachedMTU, endpoint)
}

// markForReprobe sets Doubted on each target whose WireGuard endpoint is in addresses, so that its path MTU is probed
// again.
func markForReprobe(all []path.Destination, peers []overlay.PeerStatus, mesh overlay.Mesh, addresses map[netip.Addr]bool) []path.Destination {
	doubted := map[string]bool{}
	names := nodeNamesByKey(mesh)
	for _, p := range peers {
		if addresses[p.Endpoint.Addr().Unmap()] {
			doubted[names[p.Key]] = true
		}
	}
	for i := range all {
		all[i].Doubted = doubted[all[i].Name]
	}
	return all
}

// nodeNamesByKey maps the peers' public keys on both devices to their node names.
func nodeNamesByKey(mesh overlay.Mesh) map[claim.Key]string {
	names := map[claim.Key]string{}
	for _, lane := range mesh.Lanes {
		for _, p := range lane.Peers {
			names[p.Key] = p.Name
		}
	}
	return names
}
