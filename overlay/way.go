package overlay

import (
	"net/netip"
	"slices"
)

// Fits returns how large a packet may be in the tunnel so that the encrypted one, on
// its way to the endpoint, is not larger than the underlay's MTU there.
func Fits(underlayMTU int, endpoint netip.AddrPort) int {
	return Local{UnderlayMTU: underlayMTU}.routeMTU(FamilyOf(endpoint.Addr()))
}

// Carries returns how large the encrypted packet is that has carried one of a size to
// the endpoint, where the device's MTU is known: the padding does not go beyond it.
func Carries(size, deviceMTU int, endpoint netip.AddrPort) int {
	padded := (size + padding - 1) / padding * padding
	return max(size, min(padded, deviceMTU)) + FamilyOf(endpoint.Addr()).overhead()
}

// Within narrows the routes to what the ways to the nodes carry, by node name. A
// node whose way is not known yet keeps the MTU its route has, if that is lower: it
// was known once. No route grows beyond what m has for it.
func (m Mesh) Within(ways map[string]int, have []Route) Mesh {
	limits := make(map[netip.Prefix]int, len(m.Routes))
	for _, r := range have {
		limits[r.CIDR] = r.MTU
	}
	for _, p := range m.Lanes[0].Peers {
		if mtu, known := ways[p.Name]; known {
			for _, cidr := range p.AllowedIPs {
				limits[cidr] = mtu
			}
		}
	}
	m.Routes = slices.Clone(m.Routes)
	for i, r := range m.Routes {
		if limit := limits[r.CIDR]; limit >= minMTU4 && limit < r.MTU {
			m.Routes[i].MTU = limit
		}
	}
	return m
}

// RemoveResetPeers returns m without the peers that Path.Reset names, and the steps that remove them. Diff then adds them again.
func (m Mesh) RemoveResetPeers(want Mesh, paths map[string]Path) (Mesh, []Step) {
	var removals []Step
	for lane := range m.Lanes {
		for _, wanted := range want.Lanes[lane].Peers {
			if !paths[wanted.Name].Reset[lane] {
				continue
			}
			peers := m.Lanes[lane].Peers
			if i := slices.IndexFunc(peers, func(p Peer) bool { return p.Key == wanted.Key }); i >= 0 {
				m.Lanes[lane].Peers = slices.Concat(peers[:i], peers[i+1:])
				removals = append(removals, RemovePeer{On: On{lane}, Key: wanted.Key})
			}
		}
	}
	return m, removals
}

// Remake returns the steps that remove a node's peer and add it again, on each lane:
// its sessions and the endpoint that it was last heard from are gone then. It returns
// none if there is no such peer.
func (m Mesh) Remake(node string) Plan {
	var plan Plan
	for i, lane := range m.Lanes {
		for _, p := range lane.Peers {
			if p.Name == node {
				step, _ := setPeer(nil, p)
				step.On = On{i}
				plan.Steps = append(plan.Steps, RemovePeer{On: On{i}, Key: p.Key}, step)
			}
		}
	}
	return plan
}
