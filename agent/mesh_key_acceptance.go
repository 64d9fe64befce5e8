package agent

import (
	"context"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/path"
)

// keyAcceptancePoll is how often a node that has replaced its signing key reads the probe results. The node polls,
// because no event signals a peer's first response.
const keyAcceptancePoll = time.Second

// keyNotAcceptedReason returns why this node must not start pods after replacing its signing key, or "" if it may. Only
// the node's own change of key starts that state, so no peer can take a node out of service. The state ends when an
// administrator accepts the key, or when most peers turn out not to have pinned the earlier key.
func (mc *meshComponent) keyNotAcceptedReason(m *joinedMesh) string {
	own := mc.localNode.Claim.SigningKey()
	if !mc.cfg.HoldSigningKeys || !mc.nodeWatch.KeyReplaced(own) {
		return ""
	}
	self, _ := mc.localNode.Node()
	if mc.gossipKeys.AcceptedKey(mc.node) == (claim.Acceptance{UID: self.UID, Key: own}) ||
		mostPeersHaveResponded(len(m.engine.State().Mesh.Lanes[0].Peers), m.prober.Paths()) {
		return ""
	}
	return "this node has a new signing key, which the other nodes have not accepted: if it was reinstalled or lost its state, " +
		"run `kubectl kith mesh accept " + mc.node + "`"
}

// mostPeersHaveResponded reports whether more than half of the peers have ever responded through the tunnel. One
// response is not enough, because a peer that is new or was also reinstalled has pinned no key.
func mostPeersHaveResponded(peers int, paths []path.Path) bool {
	responded := 0
	for _, p := range paths {
		if p.RoundTrip > 0 {
			responded++
		}
	}
	return peers == 0 || 2*responded > peers
}

// watchKeyAcceptance keeps the scheduler off this node while its signing key is not accepted, until ctx is canceled.
func (mc *meshComponent) watchKeyAcceptance(ctx context.Context, m *joinedMesh) error {
	changed := mc.changed.Subscribe()
	for {
		var poll <-chan time.Time
		if m.engine.State().Up && mc.nodeWatch.KeyReplaced(mc.localNode.Claim.SigningKey()) {
			_, err := task.Retry(ctx, mc.log, "signing key acceptance", func() (struct{}, error) {
				if reason := mc.keyNotAcceptedReason(m); reason != "" {
					return struct{}{}, mc.nodeWatch.MarkKeyNotAccepted(ctx, reason)
				}
				return struct{}{}, mc.nodeWatch.ConfirmKey(ctx)
			})
			if err != nil {
				return task.IgnoreCanceled(ctx, err)
			}
			mc.readyChanged.Notify()
			poll = time.After(keyAcceptancePoll)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-poll:
		}
	}
}
