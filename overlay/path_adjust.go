package overlay

import (
	"net/netip"
	"slices"
)

// InnerMTU returns the size of the largest inner packet that fits in underlayMTU after WireGuard encapsulates it for
// endpoint.
func InnerMTU(underlayMTU int, endpoint netip.AddrPort) int {
	return Local{UnderlayMTU: underlayMTU}.routeMTU(FamilyOf(endpoint.Addr()))
}

// OuterPacketSize returns the size of the outer packet that WireGuard sends to endpoint for an inner packet of the
// given size. It includes WireGuard's padding, which never extends the inner packet beyond deviceMTU.
func OuterPacketSize(size, deviceMTU int, endpoint netip.AddrPort) int {
	padded := (size + wgPaddingMultiple - 1) / wgPaddingMultiple * wgPaddingMultiple
	return max(size, min(padded, deviceMTU)) + FamilyOf(endpoint.Addr()).tunnelOverhead()
}

// ClampRouteMTUs returns a copy of m in which each route's MTU is lowered to the path MTU of the destination node.
// pathMTUs is keyed by node name. If a node's path MTU is unknown, its route keeps the MTU of the existing route in
// have if that is lower, because an earlier probe measured it. No route's MTU is raised.
func (m Mesh) ClampRouteMTUs(pathMTUs map[string]int, have []Route) Mesh {
	limits := make(map[netip.Prefix]int, len(m.Routes))
	for _, r := range have {
		if !IsLaneTable(r.Table) && r.Table != LocalRepliesTable {
			limits[r.CIDR] = r.MTU
		}
	}
	for _, p := range m.Lanes[0].Peers {
		if mtu, known := pathMTUs[p.Name]; known {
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

// RemoveResetPeers returns m without the peers that must be recreated (Path.ResetPeer), and the steps that remove those
// peers from the kernel. A following Diff against want adds them again.
func (m Mesh) RemoveResetPeers(want Mesh, paths map[string]Path) (Mesh, []Step) {
	var removals []Step
	for lane := range m.Lanes {
		for _, wanted := range want.Lanes[lane].Peers {
			if !paths[wanted.Name].ResetPeer[lane] {
				continue
			}
			peers := m.Lanes[lane].Peers
			if i := slices.IndexFunc(peers, func(p Peer) bool { return p.Key == wanted.Key }); i >= 0 {
				m.Lanes[lane].Peers = slices.Concat(peers[:i], peers[i+1:])
				removals = append(removals, RemovePeer{LaneRef: LaneRef{lane}, Key: wanted.Key})
			}
		}
	}
	return m, removals
}

// RecreatePeerPlan returns a plan that recreates a node's peer on both WireGuard devices. That discards the peer's
// sessions and any endpoint that WireGuard learned by roaming. The plan is empty if the node has no peer.
func (m Mesh) RecreatePeerPlan(node string) Plan {
	var plan Plan
	for i, lane := range m.Lanes {
		for _, p := range lane.Peers {
			if p.Name == node {
				step, _ := diffPeer(nil, p)
				step.LaneRef = LaneRef{i}
				plan.Steps = append(plan.Steps, RemovePeer{LaneRef: LaneRef{i}, Key: p.Key}, step)
			}
		}
	}
	return plan
}
