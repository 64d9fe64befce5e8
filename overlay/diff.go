package overlay

import (
	"net/netip"
	"slices"

	"github.com/kithnet/kith/overlay/claim"
)

// Diff returns the steps that change have into want, in an order that never lets pod traffic leave unencrypted:
//   - Before peers are added, the local pod CIDRs get unreachable routes and the remote pod CIDRs are routed into a
//     WireGuard device.
//   - A route is removed only after the peer that it leads to.
//   - Routing rules are added after the routes in their tables, and before the peers, because a peer's first packet may
//     need the rules.
func Diff(have, want Mesh) Plan {
	d := planBuilder{have: have, want: want}
	for _, cidr := range difference(want.LocalPodCIDRs, have.LocalPodCIDRs) {
		d.add(AddUnreachable{CIDR: cidr})
	}
	for i := range want.Lanes {
		d.configureDevice(LaneRef{i})
	}
	for _, route := range difference(want.Routes, have.Routes) {
		d.add(SetRoute{Route: route})
	}
	for _, f := range difference(want.Fallbacks, have.Fallbacks) {
		d.add(AddFallback{f})
	}
	for _, r := range difference(want.Rules, have.Rules) {
		d.add(AddRule{r})
	}
	for i := range want.Lanes {
		d.setPeers(LaneRef{i})
		d.removePeers(LaneRef{i})
	}
	d.removeRules()
	for _, f := range difference(have.Fallbacks, want.Fallbacks) {
		d.add(RemoveFallback{f})
	}
	d.removeRoutes()
	for i := range want.Lanes {
		for _, addr := range difference(have.Lanes[i].Addresses, want.Lanes[i].Addresses) {
			d.add(RemoveAddress{LaneRef: LaneRef{i}, Addr: addr})
		}
	}
	return Plan{Steps: d.steps}
}

type planBuilder struct {
	have, want Mesh
	steps      []Step
}

func (pb *planBuilder) add(s Step) { pb.steps = append(pb.steps, s) }

func (pb *planBuilder) configureDevice(on LaneRef) {
	have, want := &pb.have.Lanes[on.Lane], pb.want.Lanes[on.Lane]
	if have.Device != want.Device {
		pb.add(CreateDevice{on})
	}
	if have.Key != want.Key {
		// Recreate the peers. Otherwise the kernel would keep reporting their last handshakes, which were made with the
		// old key.
		for _, p := range have.Peers {
			pb.add(RemovePeer{LaneRef: on, Key: p.Key})
		}
		have.Peers = nil
		pb.add(SetKey{LaneRef: on, Key: want.Key})
	}
	if have.ListenPort != want.ListenPort {
		pb.add(SetPort{LaneRef: on, Port: want.ListenPort})
	}
	if have.MTU != want.MTU {
		pb.add(SetMTU{LaneRef: on, MTU: want.MTU})
	}
	if !have.Up {
		pb.add(SetUp{on})
	}
	for _, addr := range difference(want.Addresses, have.Addresses) {
		pb.add(AddAddress{LaneRef: on, Addr: addr})
	}
}

func (pb *planBuilder) setPeers(on LaneRef) {
	have := peersByKey(pb.have.Lanes[on.Lane].Peers)
	for _, want := range pb.want.Lanes[on.Lane].Peers {
		if p, exists := have[want.Key]; exists && p.PresharedKey != want.PresharedKey {
			// Recreate the peer. Otherwise the kernel would keep reporting its last handshake, which was made with the
			// old preshared key.
			pb.add(RemovePeer{LaneRef: on, Key: want.Key})
			delete(have, want.Key)
		}
		if step, differs := diffPeer(have, want); differs {
			step.LaneRef = on
			pb.add(step)
		}
	}
}

func diffPeer(all map[claim.Key]Peer, want Peer) (SetPeer, bool) {
	have, exists := all[want.Key]
	step := SetPeer{Name: want.Name, Key: want.Key, New: !exists}
	if want.Endpoint.IsValid() && have.Endpoint != want.Endpoint {
		step.Endpoint = want.Endpoint
	}
	if have.Keepalive != want.Keepalive || step.Endpoint.IsValid() {
		step.Keepalive = &want.Keepalive
	}
	if step.New {
		step.PresharedKey = want.PresharedKey
	}
	step.AddAllowedIPs = difference(want.AllowedIPs, have.AllowedIPs)
	return step, step.New || step.Endpoint.IsValid() || step.Keepalive != nil || len(step.AddAllowedIPs) > 0
}

// removePeers removes stale allowed IPs and peers. It must run after setPeers, so that a moved CIDR already has its new
// peer.
func (pb *planBuilder) removePeers(on LaneRef) {
	have, want := pb.have.Lanes[on.Lane].Peers, peersByKey(pb.want.Lanes[on.Lane].Peers)
	if stale := staleAllowedIPs(have, want); len(stale) > 0 {
		slices.SortFunc(stale, netip.Prefix.Compare)
		pb.add(RemoveAllowedIPs{LaneRef: on, CIDRs: stale})
	}
	for _, p := range have {
		if _, stays := want[p.Key]; !stays {
			pb.add(RemovePeer{LaneRef: on, Key: p.Key})
		}
	}
}

// staleAllowedIPs returns the allowed IPs that must be removed from peers that stay in the mesh. It omits the allowed
// IPs that want assigns to a different peer, because setPeers has already moved them.
func staleAllowedIPs(have []Peer, want map[claim.Key]Peer) []netip.Prefix {
	var kept, wanted []netip.Prefix
	for _, p := range have {
		if _, stays := want[p.Key]; stays {
			kept = append(kept, p.AllowedIPs...)
		}
	}
	for _, p := range want {
		wanted = append(wanted, p.AllowedIPs...)
	}
	return difference(kept, wanted)
}

// removeRules removes stale routing rules. It removes the rules that look up a table before the rules that exempt
// traffic from the lookup. In the opposite order, WireGuard's own packets would briefly be routed into the tunnel.
func (pb *planBuilder) removeRules() {
	stale := difference(pb.have.Rules, pb.want.Rules)
	slices.SortStableFunc(stale, func(a, b Rule) int { return b.Table - a.Table })
	for _, r := range stale {
		pb.add(RemoveRule{r})
	}
}

// removeRoutes removes stale routes. It skips a route that an earlier step has already replaced, either with a route
// through the other WireGuard device or by converting it to or from an unreachable route.
func (pb *planBuilder) removeRoutes() {
	replaced := map[Route]bool{} // keyed by CIDR and Table only
	for _, r := range difference(pb.want.Routes, pb.have.Routes) {
		replaced[Route{CIDR: r.CIDR, Table: r.Table}] = true
	}
	for _, r := range difference(pb.have.Routes, pb.want.Routes) {
		if !replaced[Route{CIDR: r.CIDR, Table: r.Table}] && (r.Table != 0 || !slices.Contains(pb.want.LocalPodCIDRs, r.CIDR)) {
			pb.add(RemoveRoute{LaneRef: LaneRef{r.Lane}, CIDR: r.CIDR, Table: r.Table})
		}
	}
	for _, cidr := range difference(pb.have.LocalPodCIDRs, slices.Concat(mainTableCIDRs(pb.want.Routes), pb.want.LocalPodCIDRs)) {
		pb.add(RemoveUnreachable{CIDR: cidr})
	}
}

// difference returns the elements of all that are not in exclude.
func difference[T comparable](all, exclude []T) []T {
	if slices.Equal(all, exclude) {
		return nil
	}
	known := make(map[T]struct{}, len(exclude))
	for _, x := range exclude {
		known[x] = struct{}{}
	}
	var out []T
	for _, x := range all {
		if _, ok := known[x]; !ok {
			out = append(out, x)
		}
	}
	return out
}

func peersByKey(peers []Peer) map[claim.Key]Peer {
	m := make(map[claim.Key]Peer, len(peers))
	for _, p := range peers {
		m[p.Key] = p
	}
	return m
}

func mainTableCIDRs(routes []Route) []netip.Prefix {
	out := make([]netip.Prefix, 0, len(routes))
	for _, r := range routes {
		if r.Table == 0 {
			out = append(out, r.CIDR)
		}
	}
	return out
}
