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

func (s *sitePaths) step(self string, observed Observation, peerViews []peerView, keys rotation.Input) map[string]sitePathDecision {
	before := s.pairs
	if !slices.ContainsFunc(peerViews, func(peer peerView) bool { return peer.remoteSite }) {
		s.pairs = nil
		s.natEndpoints = nil
		s.nextStepIn = 0
		return nil
	}
	v := s.buildView(self, observed, peerViews)
	paths := map[string]sitePathDecision{}
	s.pairs = map[string]sitePathState{}
	s.natEndpoints = overlay.NATEndpoints{}
	s.nextStepIn = sitePollInterval
	rotating := keys.Due || slices.ContainsFunc(keys.Peers, func(p rotation.Peer) bool { return p.Alive && p.Generation != keys.Generation })
	for i, peer := range peerViews {
		if !peer.remoteSite || len(peer.PodCIDRs) == 0 {
			continue
		}
		in := s.buildPairInput(v, peer, observed)
		in.rotating = rotating || peer.hasStalledLane() || keys.Peers[i].PresharedKeyReady != [claim.Lanes]bool{true, true}
		s.pairs[peer.Name], paths[peer.Name] = selectPath(before[peer.Name], in)
		if s.nextStepIn = min(s.nextStepIn, s.pairs[peer.Name].nextStepDelay(in)); peer.probe.ResponsiveSince.IsZero() {
			s.nextStepIn = min(s.nextStepIn, unresponsiveSitePollInterval)
		}
		if at := paths[peer.Name].endpoints; v.selfIsHub && !in.hubEndpoint.IsValid() && isDirectEndpoint(at[0]) && isDirectEndpoint(at[1]) {
			s.natEndpoints[peer.Name] = at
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

func (s *sitePaths) buildView(self string, observed Observation, peerViews []peerView) siteView {
	v := siteView{Sites: observed.sites, unresponsive: map[string]bool{}, responsiveHubs: map[string]bool{}, lanes: map[netip.Prefix][claim.Lanes]laneInput{}}
	_, v.selfIsHub = v.Hub(self)
	for _, peer := range peerViews {
		v.unresponsive[peer.Name] = !peer.probe.UnresponsiveSince.IsZero()
	}
	if i := slices.IndexFunc(observed.nodes, func(n overlay.Node) bool { return n.Name == self }); v.selfIsHub && s.natEndpoints == nil {
		v.lastKnown = overlay.ParseNATEndpoints(observed.nodes[i].NATEndpoints)
	} else {
		v.lastKnown = s.natEndpoints
	}
	for _, status := range observed.peerStatuses {
		for _, cidr := range status.AllowedIPs {
			both := v.lanes[cidr]
			both[status.Lane] = laneInput{endpoint: status.Endpoint, receivedBytes: status.ReceivedBytes}
			v.lanes[cidr] = both
		}
	}
	v.candidates = overlay.NATEndpoints{}
	for _, peer := range slices.Backward(peerViews) { // newest first, so that the oldest hub's endpoints win
		if _, isHub := v.Hub(peer.Name); !isHub || v.unresponsive[peer.Name] || !peer.hasSession[0] && !peer.hasSession[1] {
			continue
		}
		v.responsiveHubs[peer.Name] = true
		for name, at := range overlay.ParseNATEndpoints(peer.NATEndpoints) {
			v.candidates[name] = at
		}
	}
	return v
}

func (s *sitePaths) buildPairInput(v siteView, peer peerView, observed Observation) sitePathInput {
	in := sitePathInput{now: observed.now, lanes: v.lanes[peer.PodCIDRs[0]], sendingLane: peer.routeLane, preferredLane: int(peer.localGeneration % claim.Lanes), unresponsive: v.unresponsive[peer.Name]}
	for lane := range in.lanes {
		in.lanes[lane].hasSession = peer.hasSession[lane]
	}
	if hub, ok := v.Hub(peer.Name); ok {
		in.hubEndpoint = hub.Endpoint
		return in
	}
	if v.selfIsHub {
		for lane, at := range v.lastKnown[peer.Name] {
			if !in.lanes[lane].endpoint.IsValid() && !overlay.InPodCIDR(at.Addr(), observed.nodes) {
				in.lastKnown[lane] = at
			}
		}
		return in
	}
	for _, hub := range v.Hubs {
		in.relays = append(in.relays, relay{netip.AddrPortFrom(v.RelayAddress(hub, peer.Name), s.port), v.responsiveHubs[hub.Name]})
	}
	if at := v.candidates[peer.Name]; inPunchWindow(observed.now) && (overlay.InPodCIDR(at[0].Addr(), observed.nodes) || overlay.InPodCIDR(at[1].Addr(), observed.nodes)) {
		return in
	}
	in.natCandidates = v.candidates[peer.Name]
	return in
}
