package engine

import (
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/overlay/rotation"
)

// Paths between sites are polled, because WireGuard sends no event when an endpoint roams or a packet arrives.
// unresponsiveSitePollInterval applies while a peer is unresponsive.
const (
	sitePollInterval             = 5 * time.Second
	unresponsiveSitePollInterval = time.Second
)

// sitePaths runs selectPath for each node in another site.
type sitePaths struct {
	port   uint16 // listen port of the first WireGuard device
	probes func() []path.Path
	pairs  map[string]sitePathState
	// natEndpoints are the peers' public endpoints, which this node advertises if it is a hub (a relay between sites).
	natEndpoints overlay.NATEndpoints
	// nextStepIn is the time until the next step is due, or zero if there is only one site.
	nextStepIn time.Duration
}

// siteView is the state that is computed once per step and shared by all peers in other sites.
type siteView struct {
	overlay.Sites
	selfIsHub      bool
	unresponsive   map[string]bool
	responsiveHubs map[string]bool // hubs that respond, by node name
	// lanes has each peer's state on both WireGuard devices. It is keyed by the peer's pod CIDR, because the public
	// keys change in a rotation.
	lanes      map[netip.Prefix][claim.Lanes]laneInput
	candidates overlay.NATEndpoints
	// lastKnown are the peers' endpoints that this node, as a hub, last observed. After a restart they are the
	// endpoints that it last advertised.
	lastKnown overlay.NATEndpoints
}

func (s *sitePaths) step(self string, seen Observation, peerViews []peerView, keys rotation.Input) map[string]sitePathDecision {
	before := s.pairs
	if !slices.ContainsFunc(peerViews, func(o peerView) bool { return o.remoteSite }) {
		s.pairs = nil
		s.natEndpoints = nil
		s.nextStepIn = 0
		return nil
	}
	v := s.buildView(self, seen, peerViews)
	paths := map[string]sitePathDecision{}
	s.pairs = map[string]sitePathState{}
	s.natEndpoints = overlay.NATEndpoints{}
	s.nextStepIn = sitePollInterval
	rotating := keys.Due || slices.ContainsFunc(keys.Peers, func(p rotation.Peer) bool { return p.Alive && p.Generation != keys.Generation })
	for i, o := range peerViews {
		if !o.remoteSite || len(o.PodCIDRs) == 0 {
			continue
		}
		in := s.buildPairInput(v, o, seen)
		in.rotating = rotating || o.hasStalledLane() || keys.Peers[i].Agreed != [claim.Lanes]bool{true, true}
		s.pairs[o.Name], paths[o.Name] = selectPath(before[o.Name], in)
		if s.nextStepIn = min(s.nextStepIn, s.pairs[o.Name].nextStepDelay(in)); o.probe.Responsive.IsZero() {
			s.nextStepIn = min(s.nextStepIn, unresponsiveSitePollInterval)
		}
		if at := paths[o.Name].endpoints; v.selfIsHub && !in.hubEndpoint.IsValid() && isDirectEndpoint(at[0]) && isDirectEndpoint(at[1]) {
			s.natEndpoints[o.Name] = at
		}
	}
	return paths
}

// markAvoidedLanesDown clears the handshake times of the lanes (WireGuard devices) that the routes should leave, so
// that the rotation treats those lanes as down. The rotation then moves the routes to the other lane, and meanwhile
// does not advertise that this node has finished rotating.
func markAvoidedLanesDown(in rotation.Input, paths map[string]sitePathDecision) rotation.Input {
	for i, p := range in.Peers {
		for lane, avoid := range paths[p.Name].avoidLane {
			if avoid {
				in.Peers[i].Handshake[lane] = time.Time{}
			}
		}
	}
	return in
}

// nextStepDelay returns how soon the path to this peer must be evaluated again.
func (s sitePathState) nextStepDelay(in sitePathInput) time.Duration {
	switch {
	case s.punchedInWindow != [claim.Lanes]bool{}:
		return activeStepInterval
	case len(in.relays) > 0:
		return in.now.Truncate(punchPeriod).Add(punchPeriod).Sub(in.now)
	}
	return sitePollInterval
}

func (s *sitePaths) buildView(self string, seen Observation, peerViews []peerView) siteView {
	v := siteView{Sites: seen.sites, unresponsive: map[string]bool{}, responsiveHubs: map[string]bool{}, lanes: map[netip.Prefix][claim.Lanes]laneInput{}}
	_, v.selfIsHub = v.Hub(self)
	for _, o := range peerViews {
		v.unresponsive[o.Name] = !o.probe.Silent.IsZero()
	}
	if i := slices.IndexFunc(seen.nodes, func(n overlay.Node) bool { return n.Name == self }); v.selfIsHub && s.natEndpoints == nil {
		v.lastKnown = overlay.ParseNATEndpoints(seen.nodes[i].NATEndpoints)
	} else {
		v.lastKnown = s.natEndpoints
	}
	for _, status := range seen.peerStatuses {
		for _, cidr := range status.AllowedIPs {
			both := v.lanes[cidr]
			both[status.Lane] = laneInput{endpoint: status.Endpoint, receivedBytes: status.ReceivedBytes}
			v.lanes[cidr] = both
		}
	}
	v.candidates = overlay.NATEndpoints{}
	for _, o := range slices.Backward(peerViews) { // newest first, so that the oldest hub's endpoints win
		if _, isHub := v.Hub(o.Name); !isHub || v.unresponsive[o.Name] || !o.hasSession[0] && !o.hasSession[1] {
			continue
		}
		v.responsiveHubs[o.Name] = true
		for name, at := range overlay.ParseNATEndpoints(o.NATEndpoints) {
			v.candidates[name] = at
		}
	}
	return v
}

func (s *sitePaths) buildPairInput(v siteView, o peerView, seen Observation) sitePathInput {
	in := sitePathInput{now: seen.now, lanes: v.lanes[o.PodCIDRs[0]], sendingLane: o.routeLane, preferredLane: int(o.localGeneration % claim.Lanes), unresponsive: v.unresponsive[o.Name]}
	for lane := range in.lanes {
		in.lanes[lane].hasSession = o.hasSession[lane]
	}
	if hub, ok := v.Hub(o.Name); ok {
		in.hubEndpoint = hub.Endpoint
		return in
	}
	if v.selfIsHub {
		for lane, at := range v.lastKnown[o.Name] {
			if !in.lanes[lane].endpoint.IsValid() && !overlay.InPodCIDR(at.Addr(), seen.nodes) {
				in.lastKnown[lane] = at
			}
		}
		return in
	}
	for _, hub := range v.Hubs {
		in.relays = append(in.relays, relay{netip.AddrPortFrom(v.RelayAddress(hub, o.Name), s.port), v.responsiveHubs[hub.Name]})
	}
	if at := v.candidates[o.Name]; inPunchWindow(seen.now) && (overlay.InPodCIDR(at[0].Addr(), seen.nodes) || overlay.InPodCIDR(at[1].Addr(), seen.nodes)) {
		return in
	}
	in.natCandidates = v.candidates[o.Name]
	return in
}
