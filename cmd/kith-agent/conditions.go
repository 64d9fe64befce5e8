package main

import (
	"context"
	"sync"

	"github.com/kithnet/kith/cmd/kith-agent/internal/digests"
	"github.com/kithnet/kith/identity/announce"
	"github.com/kithnet/kith/overlay"
	policykube "github.com/kithnet/kith/policy/kube"
	"github.com/kithnet/kith/task"
)

// onRulesWritten is called after each attempt to write the nftables table.
func (a *agent) onRulesWritten() {
	if a.enforcer.Enforcement().Enforcing {
		a.appliedPolicies.Written()
	}
	a.readyChanged.Notify()
}

// routePeerMessages creates the digest exchange, and dispatches the messages that other agents send through the tunnel.
func (a *agent) routePeerMessages() {
	a.digests = &digests.Exchange{Node: a.node, Nodes: a.nodeWatch, Direct: a.cfg.Policy.DirectDigests, Writer: a.conditionWriter, Send: a.sendToNode}
	a.announcer.Note = func(n announce.Node, note []byte) {
		if !a.digests.Receive(n.Name, note) {
			a.flows.Hear(n.Name, n.CIDRs, note)
		}
	}
}

// conditionWriter returns the node whose agent writes conditions. A node that responds through the tunnel counts as
// alive, so that agents agree on the writer even while gossip is partitioned.
func (a *agent) conditionWriter() string {
	m := a.joined.Get()
	if m == nil {
		return a.node
	}
	writer := firstAlive(a.node, m.gossip.Members())
	for _, p := range m.prober.Paths() {
		if !p.Responsive.IsZero() {
			writer = min(writer, p.Node)
		}
	}
	return writer
}

// sendToNode sends a message to another agent through the tunnel. It does nothing if there is no tunnel to that node.
func (a *agent) sendToNode(node string, message []byte) {
	m := a.joined.Get()
	if m == nil {
		return
	}
	if cidrs := m.engine.State().Mesh.PodCIDRs()[node]; len(cidrs) > 0 {
		if err := a.announcer.Tell(cidrs[0].Addr(), message); err != nil {
			a.log.Debug("failed to send the digest of the ClusterNetworkPolicies", "node", node, "error", err)
		}
	}
}

// publishPolicyDigest publishes a digest of the ClusterNetworkPolicies that this node's kernel enforces.
func (a *agent) publishPolicyDigest(ctx context.Context) error {
	if err := a.nodeWatch.WaitSynced(ctx); err != nil {
		return nil
	}
	return task.IgnoreCanceled(ctx, a.appliedPolicies.Publish(ctx, a.digests.Publish))
}

// writeConditions keeps the status conditions of all ClusterNetworkPolicies up to date while this agent is the elected
// writer.
func (a *agent) writeConditions(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-a.joined.Done():
	}
	policies := func() []policykube.Object {
		if a.appliedPolicies.Digest() == "" || !a.digests.Writes() {
			return nil
		}
		return a.appliedPolicies.List()
	}
	var forward sync.WaitGroup
	defer forward.Wait()
	forward.Go(func() {
		for annotated := a.nodeWatch.EnforcedChanged(); ; a.digests.Changed.Notify() {
			select {
			case <-ctx.Done():
				return
			case <-annotated:
			}
		}
	})
	policykube.NewStatusWriter(a.log, policies, a.digests.Digests, a.clusterPolicyWatch.SetStatus).Run(ctx, a.appliedPolicies.Changed(), a.digests.Changed.Subscribe())
	return nil
}

// isFirstAlive reports whether node sorts before all other live members. That agent writes what all agents observe.
func isFirstAlive(node string, members []overlay.Member) bool {
	return firstAlive(node, members) == node
}

// firstAlive returns the name that sorts first among node and the live members.
func firstAlive(node string, members []overlay.Member) string {
	for _, m := range members {
		if m.Alive {
			node = min(node, m.Name)
		}
	}
	return node
}
