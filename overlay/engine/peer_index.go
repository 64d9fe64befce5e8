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

// peerIndex joins the desired mesh with the status of the WireGuard peers and of the gossip members. The zero value is
// empty. Each update reuses the storage of the previous one, because garbage collection is most of what a poll of many
// peers would otherwise cost.
type peerIndex struct {
	peers     []indexedPeer // in the order of the first lane's peers
	deviceMTU int

	byName      map[string]int    // index in peers
	statusByKey map[claim.Key]int // index in the statuses of the last update
	podRoutes   map[netip.Prefix]overlay.Route
	handshakes  handshakeTimes
}

// indexedPeer is another node, with its state on both lanes (WireGuard devices).
type indexedPeer struct {
	name     string
	route    overlay.Route // to its first pod CIDR in an IP family that this node has too; zero if there is none
	alive    bool
	received int64
	lanes    [claim.Lanes]indexedLane
}

type indexedLane struct {
	configured, current         netip.AddrPort // the endpoint in the mesh, and the one that WireGuard uses
	hasSession, hasPresharedKey bool
}

func (x *peerIndex) update(mesh overlay.Mesh, statuses []overlay.PeerStatus, members []overlay.Member, now time.Time) {
	x.peers, x.deviceMTU = x.peers[:0], mesh.Lanes[0].MTU
	x.byName, x.statusByKey, x.podRoutes = emptied(x.byName), emptied(x.statusByKey), emptied(x.podRoutes)
	for _, r := range slices.Backward(mesh.PodRoutes()) {
		if r.Src.IsValid() {
			x.podRoutes[r.CIDR] = r
		}
	}
	x.handshakes.observe(statuses, now)
	for i := range statuses {
		x.statusByKey[statuses[i].Key] = i
	}
	for i, p := range mesh.Lanes[0].Peers {
		x.byName[p.Name] = i
		x.peers = append(x.peers, indexedPeer{name: p.Name, route: x.firstPodRoute(p.AllowedIPs)})
	}
	for lane := range mesh.Lanes {
		for _, p := range mesh.Lanes[lane].Peers {
			peer := x.find(p.Name)
			if peer == nil {
				continue
			}
			l := &peer.lanes[lane]
			l.configured, l.hasPresharedKey = p.Endpoint, !p.PresharedKey.IsZero()
			if i, ok := x.statusByKey[p.Key]; ok {
				l.current, l.hasSession = statuses[i].Endpoint, now.Sub(x.handshakes.last(p.Key)) < rotation.RejectAfterTime
				peer.received += statuses[i].ReceivedBytes
			}
		}
	}
	for _, m := range members {
		if peer := x.find(m.Name); peer != nil {
			peer.alive = m.Alive
		}
	}
}

// emptied returns m without its entries, or a new map if m is nil.
func emptied[K comparable, V any](m map[K]V) map[K]V {
	if m == nil {
		return map[K]V{}
	}
	clear(m)
	return m
}

// find returns the named peer, or nil.
func (x *peerIndex) find(name string) *indexedPeer {
	if i, ok := x.byName[name]; ok {
		return &x.peers[i]
	}
	return nil
}

func (x *peerIndex) firstPodRoute(cidrs []netip.Prefix) overlay.Route {
	for _, cidr := range cidrs {
		if r, ok := x.podRoutes[cidr]; ok {
			return r
		}
	}
	return overlay.Route{}
}

// probeTargets returns a target for each peer that shares an IP family with this node. The target's address is the
// peer's first mesh IP in a shared family. Each target combines the peer's status on both lanes, because probes simply
// follow the route, to whichever lane it uses. MTUContradicted is set if an endpoint has an IP in contradicted.
func (x *peerIndex) probeTargets(underlayMTU UnderlayMTUFunc, contradicted map[netip.Addr]bool) []path.Destination {
	out := make([]path.Destination, 0, len(x.peers))
	for i := range x.peers {
		p := &x.peers[i]
		if !p.route.CIDR.IsValid() {
			continue
		}
		t := path.Target{Name: p.name, ReceivedBytes: p.received, Alive: p.alive, Sessions: p.sessions()}
		t.NoSession = t.Sessions == [claim.Lanes]path.LaneSession{}
		t.MaxMTU, t.CachedMTU = probeSizes(p.route.MTU, p.endpoint(), underlayMTU)
		for _, l := range p.lanes {
			t.MTUContradicted = t.MTUContradicted || contradicted[l.current.Addr().Unmap()]
		}
		out = append(out, path.Destination{Address: overlay.MeshAddress(p.route.CIDR), Target: t})
	}
	return out
}

func (p *indexedPeer) sessions() (out [claim.Lanes]path.LaneSession) {
	for i, l := range p.lanes {
		switch {
		case !l.hasSession:
		case !l.hasPresharedKey && p.lanes[1-i].hasPresharedKey:
			out[i] = path.LaneUnprotected
		default:
			out[i] = path.LaneUp
		}
	}
	return out
}

// endpoint returns the endpoint that WireGuard uses on the last lane that has one.
func (p *indexedPeer) endpoint() (last netip.AddrPort) {
	for _, l := range p.lanes {
		if l.current.IsValid() {
			last = l.current
		}
	}
	return last
}

// verifiedEndpoint returns the peer's endpoint. It returns false if the lanes have endpoints at different IPs, or if
// one is not the node's address, because the peer could then be spoofing another host's IP.
func (p *indexedPeer) verifiedEndpoint() (netip.AddrPort, bool) {
	endpoint := p.endpoint()
	for _, l := range p.lanes {
		if at := l.current.Addr(); at.IsValid() && (at != endpoint.Addr() || at.Unmap() != l.configured.Addr().Unmap()) {
			return netip.AddrPort{}, false
		}
	}
	return endpoint, endpoint.IsValid()
}
