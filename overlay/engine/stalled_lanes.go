package engine

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/rotation"
)

// A lane (one of the two WireGuard devices) is stalled if it delivers no data to or from a node while the other lane
// does. Package path detects that. Handshakes may still complete: in kernels with CVE-2026-52945, the receive queue of
// one peer stops for good (cilium/cilium#46687). Removing such a peer is reported to hang the kernel, so the agent
// routes around the peer, and neither recreates it nor rekeys its lane.

// LaneMessenger exchanges preshared key negotiation messages on a chosen lane, whichever lane the routes use.
type LaneMessenger interface {
	SendOnLane(to string, lane int, message []byte)
	Received() <-chan []byte
}

const (
	// firstLaneCheckWait is how long a restarted agent keeps working routes off a lane that has not passed a check.
	// The previous agent may have left that lane because of a stall.
	firstLaneCheckWait = time.Minute
	// noSessionReportDelay is how long a lane to a responsive node may lack a session before it is reported. It leaves
	// time to replace a failing preshared key.
	noSessionReportDelay = 2 * keyFailureTimeout
)

// mayBeStalled reports whether a lane is stalled or awaits the verdict of a check.
func (v peerView) mayBeStalled(lane int) bool {
	return v.probe.Lanes[lane].Stalled() || v.probe.Lanes[lane].Suspect
}

func (v peerView) hasStalledLane() bool {
	return v.probe.Lanes[0].Stalled() || v.probe.Lanes[1].Stalled()
}

// mayNeedIdleLane reports whether the lane in use loses probes and awaits its verdict, while the peer has not rekeyed
// the idle lane. A rotation would then delay the failover until that lane has a new preshared key.
func (v peerView) mayNeedIdleLane() bool {
	return v.probe.ResponsiveSince.IsZero() && v.probe.Lanes[v.preferredLane()].Suspect && v.claim.Generation == v.localGeneration
}

// observeStalls marks the WireGuard peers that must not be removed, and logs the lanes that have stalled or recovered.
// A lane that completes no handshakes does not have the kernel's fault, so the usual repairs apply to that lane.
func (l *Lanes) observeStalls(peer peerView, now time.Time) {
	peer.history.firstSeen = cmp.Or(peer.history.firstSeen, now)
	starting := l.sites.probes != nil && now.Sub(peer.history.firstSeen) < firstLaneCheckWait
	for lane, health := range peer.probe.Lanes {
		h := &peer.history.lanes[lane]
		// A stalled peer is also kept just after its session has expired. A node that receives no data completes a
		// handshake only as the initiator, so its session can lapse briefly.
		justExpired := !peer.lastHandshake[lane].IsZero() && now.Sub(h.noSessionSince) < keyFailureTimeout
		h.keepPeer = (peer.hasSession[lane] && peer.mayBeStalled(lane) || justExpired && health.Stalled()) && !l.peerMayHaveLostKey(peer, lane)
		h.awaitsCheck = (health.Suspect || starting && health.LastDelivered.IsZero()) && !peer.hasStalledLane()
		switch {
		case health.Stalled() && h.stalledSince.IsZero():
			h.stalledSince = now
			l.log.Warn("a lane has stalled", "node", peer.Name, "lane", lane, "sending", health.SendStalled, "receiving", health.ReceiveStalled)
		case !health.Stalled() && !h.stalledSince.IsZero():
			h.stalledSince = time.Time{}
			l.log.Info("a stalled lane has recovered", "node", peer.Name, "lane", lane)
		}
	}
}

// peerMayHaveLostKey reports whether a lane that looks stalled may instead have lost its preshared key at the peer, and
// needs the repairs of key_recovery.go. That requires a peer in another site that responds to no probes, and whose
// handshakes on the lane do not complete. In addition, either the other lane is down too, or the peer's probes still
// arrive. A peer that had the key would send its probes only on this lane.
func (l *Lanes) peerMayHaveLostKey(peer peerView, lane int) bool {
	pending, other := peer.history.lanes[lane].initiationPendingSince, &peer.history.lanes[1-lane]
	// A session outlasts the peer's loss of its key. A lane is therefore also down if its handshakes keep failing.
	otherIsDown := !peer.hasSession[1-lane] ||
		!other.initiationPendingSince.IsZero() && other.observedAt.Sub(other.initiationPendingSince) >= sessionEvidenceTTL
	return peer.remoteSite && peer.probe.ResponsiveSince.IsZero() && !pending.IsZero() &&
		(otherIsDown && l.preshared.isLaneProtected(peer, 1-lane) ||
			l.preshared.isOnlyProtectedLane(peer, lane) && peer.probe.LastProbeReceived.After(pending))
}

// markStalledLanesDown clears the handshake time of each stalled lane, so that the rotation moves the routes to the
// other lane. If both lanes are stalled, a lane on which this node can still send stays up. in.Peers and peerViews must
// be in the same order.
func markStalledLanesDown(in rotation.Input, peerViews []peerView) rotation.Input {
	for i, peer := range peerViews {
		for lane, health := range peer.probe.Lanes {
			if health.SendStalled || health.ReceiveStalled && !peer.probe.Lanes[1-lane].Stalled() && peer.hasSession[1-lane] {
				in.Peers[i].Handshake[lane] = time.Time{}
			}
			in.Peers[i].KeepPeer[lane] = health.Stalled() && peer.history.lanes[lane].keepPeer
		}
	}
	return in
}

// describeLaneFaults says for each lane why it does not work, or "" if it works. It returns nothing for a node that
// responds on neither lane, because other problems describe that node.
func (v peerView) describeLaneFaults(now time.Time) (out [claim.Lanes]string) {
	for lane, health := range v.probe.Lanes {
		switch {
		case !v.probe.UnresponsiveSince.IsZero() && now.Sub(v.probe.Lanes[1-lane].LastDelivered) >= sessionEvidenceTTL:
		case v.remoteSite && now.Sub(v.history.lanes[lane].stalledSince) < punchWindow:
			// Do not report the stall yet, because a failed attempt at NAT hole punching also interrupts the idle lane.
		case health.SendStalled && health.ReceiveStalled:
			out[lane] = "delivers no data in either direction"
		case health.SendStalled:
			out[lane] = "delivers no data to that node"
		case health.ReceiveStalled:
			out[lane] = "delivers no data from that node"
		case v.lacksSession(lane) && !v.probe.ResponsiveSince.IsZero() &&
			min(now.Sub(v.history.lanes[lane].noSessionSince), now.Sub(v.probe.ResponsiveSince)) >= noSessionReportDelay:
			out[lane] = "completes no handshake"
		}
	}
	return out
}

// Problems returns a problem for each stalled lane, and for each peer whose traffic lacks a preshared key.
func (l *Lanes) Problems() []agentapi.Problem {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := l.keyless.problems()
	for _, node := range slices.Sorted(maps.Keys(l.laneFaults)) {
		for lane, fault := range l.laneFaults[node] {
			if fault == "" {
				continue
			}
			p := agentapi.Problem{
				Code: agentapi.CodeLaneStalled, Object: "node " + node,
				Detail: fmt.Sprintf("lane %d (UDP port %d) %s", lane, int(l.sites.port)+lane, fault),
			}
			if l.status.Peers[node].Lane == lane {
				p.Cause, p.Effect = agentapi.CauseTrafficLost, "Traffic cannot move, because the other lane is not usable or has no preshared key."
			}
			out = append(out, problems.WithDefaults(p))
		}
	}
	return out
}
