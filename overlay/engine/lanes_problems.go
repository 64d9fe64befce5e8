package engine

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// keylessPeers tracks the peers to which this node sends in a session without a preshared key.
type keylessPeers struct {
	since      map[string]time.Time // by node name
	observedAt time.Time
}

func (k *keylessPeers) observe(now time.Time, peerViews []peerView, lanes map[string]PeerLanes) {
	since := map[string]time.Time{}
	for _, peer := range peerViews {
		p := lanes[peer.Name]
		if p.Preshared[p.Lane] == PresharedPending && peer.hasSession[p.Lane] {
			since[peer.Name] = cmp.Or(k.since[peer.Name], now)
		}
	}
	k.since, k.observedAt = since, now
}

// problems returns only warnings. The agent escalates them unless the negotiations are making progress.
func (k *keylessPeers) problems() (out []agentapi.Problem) {
	for _, node := range slices.Sorted(maps.Keys(k.since)) {
		if k.observedAt.Sub(k.since[node]) >= problems.Of(agentapi.CodePresharedKeyMissing).Grace {
			out = append(out, problems.WithDefaults(agentapi.Problem{
				Code: agentapi.CodePresharedKeyMissing, Object: "node " + node, Detail: "traffic to it has no preshared key",
			}))
		}
	}
	return out
}
