package agent

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/identity/announce"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/compile"
)

const (
	// announcerPollInterval is how often expired pod IP announcements are dropped, and a failed update of the
	// announcer's peers is retried.
	announcerPollInterval = 5 * time.Second
	// announcerStartupInterval replaces announcerPollInterval until the existing pods have been announced.
	announcerStartupInterval = time.Second
	// announcementRenewInterval is how often pod IP announcements are resent. It is a fraction of their lifetime, so
	// that an announcement does not expire if a few packets are lost.
	announcementRenewInterval = announce.Lifetime / 6
)

// maintainAnnouncer keeps the peer list of the announcer (which sends new pods' IPs to other nodes) up to date. Once
// after startup it announces the existing pods, because the previous agent may have exited before announcing them. It
// also renews each announcement until the pod's status in the API has the IPs, and repairs lost announcements.
func (mc *meshComponent) maintainAnnouncer(ctx context.Context) error {
	var background sync.WaitGroup
	defer background.Wait()
	background.Go(func() { mc.verifyPodIPs(ctx) })
	background.Go(func() { mc.enforcer.RenewAnnouncements(ctx, mc.announcer, announcementRenewInterval) })
	changed := mc.changed.Subscribe()
	needPeerUpdate, announced, lastErrText := true, false, ""
	for {
		state := mc.joined.Get().engine.State()
		if needPeerUpdate { // Follow is expensive, because it lists all of the node's interfaces
			if err := mc.announcer.SetNodes(state.Mesh.OwnAddresses(), announcerPeers(state.Mesh)); err == nil {
				lastErrText = ""
			} else if err.Error() != lastErrText {
				lastErrText = err.Error()
				mc.log.Warn("failed to exchange the IPs of new pods with other nodes", "error", err)
			}
		}
		if !announced && state.Up && mc.enforcer.HasSynced() {
			mc.enforcer.Reannounce(ctx, mc.announcer)
			announced = true
		}
		interval := announcerPollInterval
		if !announced {
			interval = announcerStartupInterval
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
			needPeerUpdate = true
		case <-task.AfterAligned(interval):
			needPeerUpdate = lastErrText != ""
			mc.input.ExpireAnnouncements(time.Now(), watchState(mc.watches, apiwatch.Pods).Confirmed)
		}
	}
}

// verifyPodIPs compares the owners of pod IPs with the other nodes, until ctx is done.
func (mc *meshComponent) verifyPodIPs(ctx context.Context) {
	read := func(use func(identity.Assignments)) { mc.readAssignments(ctx, use) }
	mc.announcer.Verify(ctx, read, func() bool {
		pods := watchState(mc.watches, apiwatch.Pods)
		return pods.Err != nil || mc.watches.IsStale(pods)
	})
}

// readAssignments calls use only once the watches have synced. Until then, the IP of a running pod may seem to be free.
func (mc *meshComponent) readAssignments(ctx context.Context, use func(identity.Assignments)) {
	if mc.enforcer.HasSynced() {
		_ = mc.enforcer.Query(ctx, func(c *compile.Compiler) { use(c.Assignments()) }) // fails only when the agent stops
	}
}

// nodesWithoutSession returns the nodes that have no WireGuard session, according to the prober. Announcements skip
// these nodes: WireGuard would only queue the packets, and wireguard-go spends 64 KiB on each queued packet. It also
// returns the new nodes that wait for a preshared key, because a packet would start a session without one.
func (m *joinedMesh) nodesWithoutSession() map[string]bool {
	nodes := map[string]bool{}
	maps.Copy(nodes, m.engine.State().Mesh.QuietNodes)
	for _, p := range m.prober.Paths() {
		if p.ProbesSuspended {
			nodes[p.Node] = true
		}
	}
	return nodes
}

// announcerPeers returns the mesh's peers with their pod CIDRs. The CIDRs authenticate announcements, because WireGuard
// accepts a source address in a peer's CIDRs only from that peer.
func announcerPeers(mesh overlay.Mesh) []announce.Node {
	var out []announce.Node
	cidrs := mesh.PodCIDRs()
	for _, p := range mesh.Lanes[0].Peers {
		out = append(out, announce.Node{Name: p.Name, MeshIPs: overlay.MeshAddresses(cidrs[p.Name]), PodCIDRs: cidrs[p.Name]})
	}
	return out
}

// tunnelPeerFor returns the node to which the tunnel carries a destination, or "". As in WireGuard, the longest allowed
// prefix wins.
func (mc *meshComponent) tunnelPeerFor(destination netip.Addr) (node string) {
	m := mc.joined.Get()
	if m == nil {
		return ""
	}
	longest := -1
	for _, p := range m.engine.State().Mesh.Lanes[0].Peers {
		for _, allowed := range p.AllowedIPs {
			if allowed.Bits() > longest && allowed.Contains(destination) {
				node, longest = p.Name, allowed.Bits()
			}
		}
	}
	return node
}

// sendToNode sends a message to another agent through the tunnel. It does nothing if there is no tunnel to that node.
func (mc *meshComponent) sendToNode(node string, message []byte) {
	m := mc.joined.Get()
	if m == nil {
		return
	}
	mesh := m.engine.State().Mesh
	i := slices.IndexFunc(mesh.Lanes[0].Peers, func(p overlay.Peer) bool { return p.Name == node })
	if i < 0 {
		return
	}
	mesh.Lanes[0].Peers = mesh.Lanes[0].Peers[i : i+1] // PodCIDRs copies the CIDRs of every peer
	if cidrs := mesh.PodCIDRs()[node]; len(cidrs) > 0 {
		if err := mc.announcer.Send(cidrs[0].Addr(), message); err != nil {
			mc.log.Debug("failed to send a message to another agent", "node", node, "error", err)
		}
	}
}

// sendUnlessQuiet is like sendToNode, but drops a message to a new node that waits for its preshared key. Every agent
// reports to the leader, so a new leader would otherwise get a session without a key from each.
func (mc *meshComponent) sendUnlessQuiet(node string, message []byte) {
	if m := mc.joined.Get(); m != nil && !m.engine.State().Mesh.QuietNodes[node] {
		mc.sendToNode(node, message)
	}
}

// sendToNodeOfPod sends a message through the tunnel to the agent on a pod's node. Delivery is best effort.
func (mc *meshComponent) sendToNodeOfPod(pod netip.Addr, message []byte) {
	_ = mc.announcer.Send(pod, message)
}

// sendToAllNodes sends a message through the tunnel to all other agents. Delivery is best effort.
func (mc *meshComponent) sendToAllNodes(message []byte) {
	if err := mc.announcer.Broadcast(message); err != nil {
		mc.log.Debug("failed to send a message to the other agents", "error", err)
	}
}
