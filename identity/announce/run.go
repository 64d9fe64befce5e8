package announce

import (
	"bytes"
	"context"
	"net/netip"
	"slices"
	"time"
)

// Run sends queued announcements until ctx is canceled, and then closes the sockets.
func (a *Announcer) Run(ctx context.Context) error {
	var waiting []outgoingAnnouncement
	for {
		queue := a.queue
		if len(waiting) >= maxQueued {
			queue = nil
		}
		var due <-chan time.Time
		if len(waiting) > 0 {
			due = time.After(time.Until(earliestSendTime(waiting)))
		}
		select {
		case <-ctx.Done():
			a.mu.Lock()
			defer a.mu.Unlock()
			return a.close()
		case s := <-queue:
			waiting = append(waiting, s)
		case <-due:
		}
		waiting = a.sendDue(waiting)
	}
}

func (h outgoingAnnouncement) nextSendTime() time.Time { return h.queuedAt.Add(h.remainingSends[0]) }

// earliestSendTime returns the earliest time at which any announcement in waiting is due to be sent.
func earliestSendTime(waiting []outgoingAnnouncement) time.Time {
	return slices.MinFunc(waiting, func(s, o outgoingAnnouncement) int { return s.nextSendTime().Compare(o.nextSendTime()) }).nextSendTime()
}

// sendDue sends the announcements that are due, and returns the announcements that still have retransmissions left.
func (a *Announcer) sendDue(waiting []outgoingAnnouncement) []outgoingAnnouncement {
	a.mu.Lock()
	peers := len(a.nodes)
	a.mu.Unlock()
	a.sendToAllNodes(a.pacer.takeDue(waiting, peers, time.Now()))
	return slices.DeleteFunc(waiting, func(s outgoingAnnouncement) bool { return len(s.remainingSends) == 0 })
}

// sendToAllNodes sends packets to every node that is not skipped. It holds no lock while sending, so that Announce does
// not block.
func (a *Announcer) sendToAllNodes(packets [][]byte) {
	a.mu.Lock()
	sockets, nodes := a.sockets, a.nodes
	a.mu.Unlock()
	if len(sockets) == 0 || len(packets) == 0 {
		return
	}
	skipped := a.skippedNodes()
	for _, n := range nodes {
		if !skipped[n.Name] {
			a.sendToNode(n, packets)
		}
	}
}

func (a *Announcer) skippedNodes() map[string]bool {
	if a.NodesToSkip == nil {
		return nil
	}
	return a.NodesToSkip()
}

func (a *Announcer) sendToNode(n Node, packets [][]byte) {
	a.mu.Lock()
	s, to, ok := pickSocket(a.sockets, n)
	a.mu.Unlock()
	if !ok {
		return
	}
	for _, p := range packets {
		s.send(p, netip.AddrPortFrom(to, a.port))
	}
}

// pickSocket chooses how to reach node n. It returns a local socket, and the first of n's tunnel IPs that is in the
// same IP family as a socket.
func pickSocket(sockets []*socket, n Node) (*socket, netip.Addr, bool) {
	for _, to := range n.MeshIPs {
		for _, s := range sockets {
			if s.address.Is4() == to.Is4() {
				return s, to, true
			}
		}
	}
	return nil, netip.Addr{}, false
}

// handlePacket passes a packet from a known node to the callback for opaque messages or for announcements (pod IP
// announcements), or queues it for Verify. It drops an announcement that names IPs outside the sender's pod CIDRs.
func (a *Announcer) handlePacket(b []byte, from netip.AddrPort) {
	a.mu.Lock()
	sender, known := a.nodeByMeshIP[from.Addr()]
	a.mu.Unlock()
	if !known || from.Port() != a.port {
		return
	}
	if message, ok := bytes.CutPrefix(b, []byte(messageMagic)); ok && a.OnMessage != nil {
		a.OnMessage(sender, message)
		return
	}
	if body, ok := bytes.CutPrefix(b, []byte(queryMagic)); ok {
		a.queueQuery(sender, body)
		return
	}
	h, err := parseAnnouncement(b)
	if err != nil || !sender.podCIDRsContainAll(h.Addresses) {
		return
	}
	h.Node, h.Expires = sender.Name, time.Now().Add(Lifetime)
	a.onAnnouncement(h)
}

// podCIDRsContainAll reports whether all addresses are in the node's pod CIDRs.
func (n Node) podCIDRsContainAll(addresses []netip.Addr) bool {
	outside := func(addr netip.Addr) bool {
		return !slices.ContainsFunc(n.PodCIDRs, func(c netip.Prefix) bool { return c.Contains(addr) })
	}
	return !slices.ContainsFunc(addresses, outside)
}
