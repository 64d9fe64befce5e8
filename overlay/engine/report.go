package engine

import (
	"cmp"
	"slices"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// DescribeMembers returns the gossip state of every Node, and of every gossip member that has no Node, sorted by name.
func DescribeMembers(nodes []overlay.Node, members []overlay.Member) []agentapi.Member {
	all := map[string]agentapi.Member{}
	for _, n := range nodes {
		m := agentapi.Member{Node: n.Name, State: agentapi.Unknown}
		if at := n.UnderlayIPs(); len(at) > 0 {
			m.Address = at[0]
		}
		all[n.Name] = m
	}
	for _, s := range members {
		m := agentapi.Member{Node: s.Name, State: agentapi.Dead, Address: all[s.Name].Address}
		if s.Alive {
			m.State = agentapi.Alive
		}
		if s.Address.IsValid() {
			m.Address = s.Address.Addr()
		}
		all[s.Name] = m
	}
	out := make([]agentapi.Member, 0, len(all))
	for _, m := range all {
		out = append(out, m)
	}
	slices.SortFunc(out, func(x, y agentapi.Member) int { return cmp.Compare(x.Node, y.Node) })
	return out
}

// DescribePeers returns each peer's status on the lane that this node sends on, with the byte counts of both lanes.
func DescribePeers(mesh overlay.Mesh, statuses []overlay.PeerStatus, lanes map[string]PeerLanes) []agentapi.Peer {
	byKey := make(map[claim.Key]overlay.PeerStatus, len(statuses))
	for _, s := range statuses {
		byKey[s.Key] = s
	}
	var out []agentapi.Peer
	for i, p := range mesh.Lanes[0].Peers {
		state := lanes[p.Name]
		both := [claim.Lanes]overlay.PeerStatus{byKey[p.Key], byKey[mesh.Lanes[1].Peers[i].Key]}
		at := both[state.Lane]
		out = append(out, agentapi.Peer{
			Node: p.Name, Lane: state.Lane, PresharedKey: string(state.Preshared[state.Lane]),
			PublicKey: at.Key.String(), Endpoint: at.Endpoint, AllowedIPs: at.AllowedIPs, LastHandshake: at.LastHandshake,
			RxBytes: both[0].ReceivedBytes + both[1].ReceivedBytes, TxBytes: both[0].SentBytes + both[1].SentBytes,
			Lanes: []agentapi.ByteCounts{
				{RxBytes: both[0].ReceivedBytes, TxBytes: both[0].SentBytes}, {RxBytes: both[1].ReceivedBytes, TxBytes: both[1].SentBytes},
			},
		})
	}
	return out
}

// maxListedNodes is the maximum number of node names in a message.
const maxListedNodes = 5
