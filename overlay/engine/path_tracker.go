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
		// Follow sets this node's own mesh addresses, and whom to probe.
		Follow(own []netip.Addr, to []path.Destination) error
		Paths() []path.Path
	}
	// Rules keep ICMP errors from making smaller what is proved to arrive.
	Rules interface {
		// Proved returns what they held for proved before this agent.
		Proved(context.Context) []Proof
		SetProved([]Proof)
		// Contradictions returns how many errors said less than each proof does. Proofs may share a count.
		Contradictions([]Proof) (map[Proof]uint64, error)
	}
	// Carrier returns the largest packet that this node lets out to an endpoint, and the largest that is said to arrive there.
	Carrier func(endpoint netip.AddrPort) (limit, said int, err error)
)

// PathTracker has the way to each node probed, and tells the rules what is proved. Its exported fields are set before Run.
type PathTracker struct {
	Log     *slog.Logger
	Mesh    func() overlay.Mesh
	Members func() []overlay.Member
	Peers   PeerLister
	Carrier Carrier
	Prober  Prober
	Rules   Rules
	// Changed receives when the mesh may be another: a new node is probed at once.
	Changed <-chan struct{}

	evidence *evidence
}

// trackEvery is how often the prober hears of the peers: how much has come from them has no event.
const trackEvery = 5 * time.Second

// trackPause is the shortest time between two looks, however often the mesh changes.
const trackPause = time.Second

// Run tracks until ctx ends.
func (t *PathTracker) Run(ctx context.Context) error {
	logged := ""
	for {
		if err := t.Track(ctx); err == nil {
			logged = ""
		} else if ctx.Err() == nil && err.Error() != logged {
			logged = err.Error()
			t.Log.Warn("failed to probe the paths to other nodes", "error", err)
		}
		rested := time.After(trackPause)
		select {
		case <-ctx.Done():
			return nil
		case <-t.Changed:
		case <-task.Beat(trackEvery):
		}
		select {
		case <-ctx.Done():
			return nil
		case <-rested:
		}
	}
}

// Track sets once whom to probe, and tells the rules what is proved if that is something else than before. It is for one
// goroutine.
func (t *PathTracker) Track(ctx context.Context) error {
	if t.evidence == nil {
		before := t.Rules.Proved(ctx)
		t.evidence = &evidence{before: before, proved: before, began: time.Now()}
	}
	seen, mesh := t.evidence, t.Mesh()
	peers, err := t.Peers.Peers(ctx)
	if err != nil {
		return err
	}
	doubted, err := seen.doubts(t.Rules.Contradictions)
	if err != nil {
		t.Log.Debug("failed to read ICMP drop counters; path MTU changes may be detected late", "error", err)
	}
	all := targets(mesh, peers, t.Members(), t.Carrier)
	err = t.Prober.Follow(mesh.OwnAddresses(), doubt(all, peers, mesh, doubted))
	now := time.Now()
	if proved := seen.still(seen.proofs(mesh, peers, t.Prober.Paths(), now), now); !slices.Equal(proved, seen.proved) {
		t.Rules.SetProved(proved)
		seen.proved = proved
	}
	return err
}

// targets are the peers that this node can send to, by the first mesh address that both have the family of. A node has a
// peer on each lane; what this node sends goes by the route's.
func targets(mesh overlay.Mesh, peers []overlay.PeerStatus, members []overlay.Member, carries Carrier) []path.Destination {
	names := namesOf(mesh)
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
	var out []path.Destination
	routes := mesh.PodRoutes()
	for _, p := range mesh.Lanes[0].Peers {
		if route, ok := reachable(routes, p.AllowedIPs); ok {
			limit, hint := sizes(route.MTU, endpoints[p.Name], carries)
			out = append(out, path.Destination{Address: overlay.MeshAddress(route.CIDR), Target: path.Target{
				Name: p.Name, Limit: limit, Hint: hint, Received: received[p.Name], Alive: alive[p.Name], NoSession: !session[p.Name],
			}})
		}
	}
	return out
}

// reachable is the route to the first of a peer's pod CIDRs that this node has an address for.
func reachable(routes []overlay.Route, cidrs []netip.Prefix) (overlay.Route, bool) {
	for _, cidr := range cidrs {
		for _, r := range routes {
			if r.CIDR == cidr && r.Src.IsValid() {
				return r, true
			}
		}
	}
	return overlay.Route{}, false
}

// sizes are the largest packet that this node lets into the tunnel, and the largest that is said to arrive. The second is
// a reason to probe; zero: nobody says.
func sizes(mtu int, endpoint netip.AddrPort, carries Carrier) (limit, hint int) {
	if !endpoint.IsValid() {
		return mtu, 0
	}
	known, said, err := carries(endpoint)
	if err != nil {
		return mtu, 0
	}
	return min(mtu, overlay.Fits(known, endpoint)), overlay.Fits(said, endpoint)
}

// doubt marks the targets whose peers are at the addresses.
func doubt(all []path.Destination, peers []overlay.PeerStatus, mesh overlay.Mesh, addresses map[netip.Addr]bool) []path.Destination {
	doubted := map[string]bool{}
	names := namesOf(mesh)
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

// namesOf are the nodes' names by their keys on each lane.
func namesOf(mesh overlay.Mesh) map[claim.Key]string {
	names := map[claim.Key]string{}
	for _, lane := range mesh.Lanes {
		for _, p := range lane.Peers {
			names[p.Key] = p.Name
		}
	}
	return names
}
