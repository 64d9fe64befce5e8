package engine

import (
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/overlay/preshared"
	"github.com/kithnet/kith/overlay/rotation"
)

// peerView is the state of one remote node as of the current Lanes.Step.
type other struct {
	overlay.Node
	party  preshared.Other
	claim  claim.Claim
	own    uint32 // this node's key generation
	alive  bool
	remote bool // the peer is in another site
	lane   int  // the lane that the routes to the peer use, or -1 if there are none
	have   [claim.Lanes]overlay.Preshared
	shook  [claim.Lanes]time.Time // last handshake with the lane's current WireGuard and preshared keys
	fresh  [claim.Lanes]bool
	// keylessSession is true for a lane that has completed a handshake without a preshared key.
	keyless [claim.Lanes]bool
	probe   path.Path
	history *pairHistory
}

func (o other) pair(lane int) preshared.Pair {
	return preshared.Pair{Own: o.party.Own[lane], Other: o.party.Keys[lane]}
}

// preferredLane returns the lane of the newest key generation that both nodes have.
func (o other) preferredLane() int { return int(min(o.own, o.claim.Generation) % claim.Lanes) }

// stablyReachable reports whether gossip can reach the node. Between sites the tunnel must also have worked for a
// while, because after an outage one lane recovers before the other.
func (o other) steady(now time.Time) bool {
	return o.alive && (!o.remote || !o.probe.Responsive.IsZero() && now.Sub(o.probe.Responsive) >= activeFor)
}

// probesByNode returns the probe results by node name, or nil if LanesOptions.Probes is not set.
func (l *Lanes) probesByNode() map[string]path.Path {
	if l.sites.probes == nil {
		return nil
	}
	all := l.sites.probes()
	byNode := make(map[string]path.Path, len(all))
	for _, p := range all {
		byNode[p.Node] = p
	}
	return byNode
}

// buildPeerViews returns a view of each remote node that has a claim, oldest first. A node with a recent handshake
// counts as alive, even if gossip reports it dead.
func (l *Lanes) others(seen Observation) []other {
	own, generation := l.keys.Public()
	alive := make(map[string]bool, len(seen.members))
	for _, m := range seen.members {
		alive[m.Name] = m.Alive
	}
	claims := make(map[string]claim.Claim, len(seen.claims))
	for _, c := range seen.claims {
		claims[c.Node] = c
	}
	routes := make(map[netip.Prefix]int, len(seen.have.Routes))
	for _, r := range seen.have.Routes {
		routes[r.CIDR] = r.Lane
	}
	peers, probes := seen.byKey(), l.probesByNode()
	out := make([]other, 0, len(seen.nodes))
	for _, n := range seen.nodes {
		c, claimed := claims[n.Name]
		if n.Name == l.self || !claimed {
			continue
		}
		o := other{Node: n, claim: c, own: generation, alive: alive[n.Name], remote: seen.sites.Separates(n.Name), lane: laneOf(n, routes)}
		o.probe = probes[n.Name]
		o.party = preshared.Other{Name: n.Name, UID: n.UID, Own: own, Keys: c.Keys, Signing: c.Signing}
		for lane, key := range c.Keys {
			p, ok := peers[lane][key]
			if !ok || seen.have.Lanes[lane].Key != own[lane] {
				continue
			}
			o.have[lane], o.keyless[lane] = p.Preshared, p.Preshared.IsZero() && !seen.shook[key].IsZero()
			if p.Preshared == l.preshared.keys(o)[lane] {
				o.shook[lane] = seen.shook[key]
				o.fresh[lane] = !o.shook[lane].IsZero() && seen.now.Sub(o.shook[lane]) < rotation.RejectAfterTime
			}
			o.party.InUse[lane] = o.lane == lane && o.fresh[lane] && !l.preshared.stranded(o, lane)
		}
		// Until both agents advertise support for sites, a request can arrive whose response cannot be delivered.
		if seen.sites.InOtherSite(n.Name) {
			o.party.InUse = l.preshared.neededForGossip(o)
		}
		o.alive = o.alive || o.fresh[0] || o.fresh[1]
		out = append(out, o)
	}
	slices.SortFunc(out, func(a, b other) int { return a.Created.Compare(b.Created) })
	return out
}

func (o Observation) byKey() (out [claim.Lanes]map[claim.Key]overlay.Peer) {
	for lane := range out {
		out[lane] = make(map[claim.Key]overlay.Peer, len(o.have.Lanes[lane].Peers))
		for _, p := range o.have.Lanes[lane].Peers {
			out[lane][p.Key] = p
		}
	}
	return out
}

func laneOf(n overlay.Node, routes map[netip.Prefix]int) int {
	for _, cidr := range n.PodCIDRs {
		if lane, ok := routes[cidr]; ok {
			return lane
		}
	}
	return -1
}
