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

// Paths between sites are polled, because WireGuard sends no event for a roamed endpoint or a received packet. The
// shorter interval applies while a peer is unresponsive.
const (
	sitesEvery       = 5 * time.Second
	silentSitesEvery = time.Second
)

// sitePaths runs selectPath for each node in another site.
type sitePaths struct {
	port   uint16 // WireGuard port of lane 0
	probes func() []path.Path
	pairs  map[string]pairState
	// natEndpoints are the peers' public endpoints, which this node advertises if it is a hub.
	observed overlay.NATEndpoints
	// nextStepIn is the time until the next step is due, or zero if there is only one site.
	next time.Duration
}

// siteView is the state that is computed once per step and shared by all peers in other sites.
type siteView struct {
	overlay.Sites
	selfIsHub  bool
	silent     map[string]bool
	responsive map[string]bool                         // hubs that respond, by node name
	lanes      map[netip.Prefix][claim.Lanes]laneInput // by the peer's pod CIDR, which is stable across key rotations
	candidates overlay.NATEndpoints
	// lastKnown are the endpoints that this hub last observed or, after a restart, last advertised.
	remembered overlay.NATEndpoints
}

func (s *sitePaths) step(self string, seen Observation, others []other, keys rotation.Input) map[string]pairPath {
	before := s.pairs
	if !slices.ContainsFunc(others, func(o other) bool { return o.remote }) {
		s.pairs, s.observed, s.next = nil, nil, 0
		return nil
	}
	v := s.view(self, seen, others)
	paths := map[string]pairPath{}
	s.pairs, s.observed, s.next = map[string]pairState{}, overlay.NATEndpoints{}, sitesEvery
	rotating := keys.Due || slices.ContainsFunc(keys.Peers, func(p rotation.Peer) bool { return p.Alive && p.Generation != keys.Generation })
	for i, o := range others {
		if !o.remote || len(o.PodCIDRs) == 0 {
			continue
		}
		in := s.input(v, o, seen)
		in.rotating = rotating || keys.Peers[i].Agreed != [claim.Lanes]bool{true, true}
		s.pairs[o.Name], paths[o.Name] = selectPath(before[o.Name], in)
		if s.next = min(s.next, s.pairs[o.Name].next(in)); o.probe.Responsive.IsZero() {
			s.next = min(s.next, silentSitesEvery)
		}
		if at := paths[o.Name].endpoints; v.selfIsHub && !in.public.IsValid() && direct(at[0]) && direct(at[1]) {
			s.observed[o.Name] = at
		}
	}
	return paths
}

// hideAvoidedLanes clears the handshake times of the lanes that the routes should leave. The rotation then moves the
// routes, and does not advertise the node as settled in the meantime.
func avoiding(in rotation.Input, paths map[string]pairPath) rotation.Input {
	for i, p := range in.Peers {
		for lane, avoid := range paths[p.Name].avoid {
			if avoid {
				in.Peers[i].Handshake[lane] = time.Time{}
			}
		}
	}
	return in
}

// nextStepDelay returns how long the peer's path can wait for the next step.
func (s pairState) next(in pairInput) time.Duration {
	switch {
	case s.tried != [claim.Lanes]bool{}:
		return soon
	case len(in.relays) > 0:
		return in.now.Truncate(punchPeriod).Add(punchPeriod).Sub(in.now)
	}
	return sitesEvery
}

func (s *sitePaths) view(self string, seen Observation, others []other) siteView {
	v := siteView{Sites: seen.sites, silent: map[string]bool{}, responsive: map[string]bool{}, lanes: map[netip.Prefix][claim.Lanes]laneInput{}}
	_, v.selfIsHub = v.Hub(self)
	for _, o := range others {
		v.silent[o.Name] = !o.probe.Silent.IsZero()
	}
	if i := slices.IndexFunc(seen.nodes, func(n overlay.Node) bool { return n.Name == self }); v.selfIsHub && s.observed == nil {
		v.remembered = overlay.ParseNATEndpoints(seen.nodes[i].NATEndpoints)
	} else {
		v.remembered = s.observed
	}
	for _, status := range seen.statuses {
		for _, cidr := range status.AllowedIPs {
			both := v.lanes[cidr]
			both[status.Lane] = laneInput{endpoint: status.Endpoint, received: status.ReceivedBytes}
			v.lanes[cidr] = both
		}
	}
	v.candidates = overlay.NATEndpoints{}
	for _, o := range slices.Backward(others) { // newest first, so that the oldest hub's endpoints win
		if _, isHub := v.Hub(o.Name); !isHub || v.silent[o.Name] || !o.fresh[0] && !o.fresh[1] {
			continue
		}
		v.responsive[o.Name] = true
		for name, at := range overlay.ParseNATEndpoints(o.NATEndpoints) {
			v.candidates[name] = at
		}
	}
	return v
}

func (s *sitePaths) input(v siteView, o other, seen Observation) pairInput {
	in := pairInput{now: seen.now, lanes: v.lanes[o.PodCIDRs[0]], sending: o.lane, preferred: int(o.own % claim.Lanes), silent: v.silent[o.Name]}
	for lane := range in.lanes {
		in.lanes[lane].handshake = o.fresh[lane]
	}
	if hub, ok := v.Hub(o.Name); ok {
		in.public = hub.Endpoint
		return in
	}
	if v.selfIsHub {
		for lane, at := range v.remembered[o.Name] {
			if !in.lanes[lane].endpoint.IsValid() && !overlay.InPodCIDR(at.Addr(), seen.nodes) {
				in.remembered[lane] = at
			}
		}
		return in
	}
	for _, hub := range v.Hubs {
		in.relays = append(in.relays, relay{netip.AddrPortFrom(v.RelayAddress(hub, o.Name), s.port), v.responsive[hub.Name]})
	}
	if at := v.candidates[o.Name]; inPunchWindow(seen.now) && (overlay.InPodCIDR(at[0].Addr(), seen.nodes) || overlay.InPodCIDR(at[1].Addr(), seen.nodes)) {
		return in
	}
	in.candidates = v.candidates[o.Name]
	return in
}
