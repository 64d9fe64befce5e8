package agent

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/ruleset"
)

// The agent renews the node watch timer, an nftables element with a timeout, unless its table may lack a new Node.
// Without the timer, the kernel drops pods' new connections, and most of the node's new UDP flows, to the allocator's
// next blocks.
//
// No pod may start in such a block before the timer of a stopped agent has expired. A new node waits at least 10 s for
// a stopped peer, and 35 s for a peer that still gossips, which needs up to apiDeadConnectionTimeout to notice that it
// has lost the API server. A node that registers again waits for no peer, so it waits for reregisteredNodeWait.
const (
	nodeWatchTimerDuration      = 6 * time.Second
	nodeWatchTimerRenewInterval = 2 * time.Second
	newNodeAge                  = nodeWatchTimerDuration + time.Second // a creationTimestamp is rounded down
	// reregisteredNodeWait includes time for gossip, through which a peer without the API server learns of the Node.
	reregisteredNodeWait = 2 * nodeWatchTimerDuration
)

// renewNodeWatchTimer renews the timer while the table has next blocks. It does not clear the timer when the agent
// stops, so that a quick restart drops nothing.
func (a *agent) renewNodeWatchTimer(ctx context.Context) error {
	sets, err := a.policy.table.NewSetWriter()
	if err != nil {
		return err
	}
	written := a.readyChanged.Subscribe()
	var wasNew bool
	for {
		isNew := a.isNewNode()
		if wasNew && !isNew {
			a.readyChanged.Notify()
		}
		wasNew = isNew
		var due <-chan time.Time
		wake := written // a write may create the set
		if a.podRange.hasNextBlocks.Load() {
			due = task.AfterAligned(nodeWatchTimerRenewInterval)
		}
		if due != nil && !a.mayHaveMissedNode() {
			err := sets.AddWithTimeout(ctx, map[ruleset.ElementChange]time.Duration{ruleset.NodeWatchTimer(): nodeWatchTimerDuration})
			if err == nil {
				wake = nil
			} else if !errors.Is(err, unix.ENOENT) && ctx.Err() == nil {
				a.log.Warn("failed to renew the node lease; pods may not reach hosts beside the pod CIDRs", "error", err)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-due:
		case <-wake:
		}
	}
}

// mayHaveMissedNode reports whether a Node may have joined without reaching the table. The loss of the API server is no
// evidence of that, because no Node can join during an outage. Gossip reveals a Node that only this agent has missed.
func (a *agent) mayHaveMissedNode() bool {
	if !a.policy.enforcer.Status().Enforcing {
		return true
	}
	watch := watchState(&a.inputs.monitor, apiwatch.Nodes)
	if watch.Err == nil && !a.inputs.monitor.IsStale(watch) {
		return false
	}
	gossips := a.mesh.joined.Get() != nil
	return !gossips || a.mesh.claims.SeesUnknownNode()
}

// isNewNode reports whether an agent that has missed this Node may still have a running timer.
func (a *agent) isNewNode() bool {
	self, _ := a.mesh.validatedNodes.Get(a.node)
	node := a.podRange.localNode.Load()
	if node == nil || !node.created.Equal(self.Created) {
		node = &struct{ created, seen time.Time }{self.Created, time.Now()}
		a.podRange.localNode.Store(node)
	}
	if !a.podRange.hasNextBlocks.Load() {
		return false
	}
	if earlier := a.mesh.previousUID(); earlier != "" && earlier != self.UID {
		return time.Since(node.seen) < reregisteredNodeWait
	}
	return max(time.Since(node.created), time.Since(node.seen)) < newNodeAge // the node's clock may be behind
}
