package engine

import (
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

const (
	// pathDeadAfter is how long no packet may arrive from a peer before the path counts as dead. It exceeds the longest
	// gap between packets on a working tunnel whose remote agent is down, which is one probe interval plus WireGuard's
	// passive keepalive delay.
	pathDeadAfter = 16 * time.Second
	// laneHandshakeTimeout is how long one lane (WireGuard device) may lack a handshake, while the other lane has one,
	// before the failing lane's endpoint is replaced. It allows for three handshake attempts.
	laneHandshakeTimeout = 15 * time.Second
	// hubAttemptDuration is how long each hub (relay node) is tried in turn when a peer does not respond through any
	// hub.
	hubAttemptDuration = 8 * time.Second

	// Both nodes try NAT hole punching during the first punchWindow of every punchPeriod, each by its own clock. The
	// gap between windows exceeds the 30 seconds for which a Linux router keeps the conntrack entry of an unanswered
	// packet, so that every window starts with fresh NAT state.
	punchPeriod = 45 * time.Second
	punchWindow = 12 * time.Second
	// After hole punching has failed eagerPunchAttempts times with the same candidate endpoints, it is tried only once
	// every punchBackoffPeriods periods.
	eagerPunchAttempts  = 3
	punchBackoffPeriods = 10
)

// sitePathInput is the input of selectPath: the current state of the paths to one node in another site.
type sitePathInput struct {
	now time.Time
	// hubEndpoint is the public endpoint of the peer's first WireGuard device, if the peer is a hub (relay node).
	hubEndpoint netip.AddrPort
	// relays are the peer's relay endpoints, one per hub. There are none if either node is a hub.
	relays []relay
	// natCandidates are the peer's public NAT endpoints, as observed by a hub.
	natCandidates [claim.Lanes]netip.AddrPort
	// lastKnown are the peer's previous endpoints. They are set if this node is a hub and its WireGuard device has lost
	// the endpoints. Without them, the hub could not contact the peer, and would have to wait until the peer's session
	// times out.
	lastKnown     [claim.Lanes]netip.AddrPort
	lanes         [claim.Lanes]laneInput
	sendingLane   int  // the lane that the routes use, or -1 if there are none
	preferredLane int  // the lane of the current key generation
	rotating      bool // a key rotation or preshared key negotiation is in progress, or a lane is stalled
	unresponsive  bool // the peer does not respond to probes
}

type relay struct {
	endpoint   netip.AddrPort // the relayed endpoint of the peer's first WireGuard device
	responsive bool           // the hub itself responds to this node's probes
}

type laneInput struct {
	endpoint      netip.AddrPort // the device's current endpoint, after any roaming
	receivedBytes int64
	hasSession    bool // there is a recent handshake with the current keys
}

// sitePathState is the state that selectPath carries from one call to the next.
type sitePathState struct {
	previousLanes     [claim.Lanes]laneInput
	lastReceived      time.Time              // when bytes last arrived from the peer
	lastSessionAt     [claim.Lanes]time.Time // when each lane was last seen with a session
	directUnconfirmed [claim.Lanes]bool      // the lane has a direct endpoint from which no packet has arrived yet
	punchedInWindow   [claim.Lanes]bool      // hole punching was attempted on the lane in the current window
	failedPunches     int
	natCandidates     [claim.Lanes]netip.AddrPort
}

// sitePathDecision is the result of selectPath.
type sitePathDecision struct {
	endpoints     [claim.Lanes]netip.AddrPort
	sendKeepalive [claim.Lanes]bool
	// avoidLane moves the routes off a lane so that the lane's endpoint can change. On a lane that carries traffic,
	// WireGuard's roaming would immediately undo the change.
	avoidLane [claim.Lanes]bool
}

// selectPath chooses the WireGuard endpoints for a node in another site. It is a pure function.
//
// A working endpoint is never replaced on a lane (WireGuard device) that carries traffic, even if roaming set it. The
// two nodes need not agree on a path: when a packet from one node arrives on a new path, WireGuard's roaming switches
// the receiving node to that path too.
func selectPath(s sitePathState, in sitePathInput) (sitePathState, sitePathDecision) {
	s = s.observe(in)
	var out sitePathDecision
	for lane, l := range in.lanes {
		out.endpoints[lane] = s.selectEndpoint(in, lane)
		out.sendKeepalive[lane] = out.endpoints[lane] != l.endpoint
	}
	if len(in.relays) > 0 {
		s, out = s.holePunch(in, out)
	}
	s.previousLanes = in.lanes
	return s, out
}

func (s sitePathState) observe(in sitePathInput) sitePathState {
	for lane, l := range in.lanes {
		arrived := l.receivedBytes > 0 && l.receivedBytes != s.previousLanes[lane].receivedBytes
		if arrived || s.lastReceived.IsZero() {
			s.lastReceived = in.now
		}
		if l.hasSession || s.lastSessionAt[lane].IsZero() {
			s.lastSessionAt[lane] = in.now
		}
		// A relayed packet would have roamed the endpoint back to the relay, so the new bytes arrived directly.
		if arrived && isDirectEndpoint(l.endpoint) && isDirectEndpoint(s.previousLanes[lane].endpoint) {
			s.directUnconfirmed[lane] = false
		}
	}
	if in.natCandidates != s.natCandidates {
		s.natCandidates, s.failedPunches = in.natCandidates, 0
	}
	return s
}

func isDirectEndpoint(endpoint netip.AddrPort) bool {
	return endpoint.IsValid() && !overlay.IsRelayAddress(endpoint.Addr())
}

// selectEndpoint returns a lane's current endpoint if it works, and otherwise the hub endpoint, relay or last known
// endpoint to try.
func (s sitePathState) selectEndpoint(in sitePathInput, lane int) netip.AddrPort {
	current := in.lanes[lane].endpoint
	dead := in.unresponsive && in.now.Sub(s.lastReceived) >= pathDeadAfter
	unproven := !in.lanes[lane].hasSession && (!in.lanes[1-lane].hasSession || in.now.Sub(s.lastSessionAt[lane]) >= laneHandshakeTimeout)
	if isDirectEndpoint(current) && !dead && !unproven {
		return current
	}
	if in.hubEndpoint.IsValid() {
		return endpointForLane(in.hubEndpoint, lane)
	}
	if len(in.relays) == 0 {
		if isDirectEndpoint(current) {
			return current
		}
		return in.lastKnown[lane]
	}
	usable := in.usableRelays()
	isCurrent := func(r relay) bool { return r.endpoint.Addr() == current.Addr() }
	switch {
	case dead:
		// Cycle through the hubs, because the peer may be unable to reach one that this node reaches.
		return endpointForLane(usable[int(in.now.Unix()/int64(hubAttemptDuration/time.Second))%len(usable)].endpoint, lane)
	case slices.ContainsFunc(usable, isCurrent), !in.unresponsive && !unproven && slices.ContainsFunc(in.relays, isCurrent):
		return current
	}
	return endpointForLane(usable[0].endpoint, lane)
}

// usableRelays returns the relays whose hub responds, or all relays if none does.
func (in sitePathInput) usableRelays() []relay {
	responsive := slices.DeleteFunc(slices.Clone(in.relays), func(r relay) bool { return !r.responsive })
	if len(responsive) == 0 {
		return in.relays
	}
	return responsive
}

func endpointForLane(first netip.AddrPort, lane int) netip.AddrPort {
	return netip.AddrPortFrom(first.Addr(), first.Port()+uint16(lane))
}

func inPunchWindow(now time.Time) bool { return now.Sub(now.Truncate(punchPeriod)) < punchWindow }

// holePunch attempts NAT hole punching by trying the peer's candidate endpoint on the idle lane. Once that lane has a
// direct path, the routes move to it, and the other lane is tried.
func (s sitePathState) holePunch(in sitePathInput, out sitePathDecision) (sitePathState, sitePathDecision) {
	eager := s.failedPunches < eagerPunchAttempts || in.now.Truncate(punchBackoffPeriods*punchPeriod).Equal(in.now.Truncate(punchPeriod))
	mayPunch := inPunchWindow(in.now) && eager && !in.rotating && !in.unresponsive && in.sendingLane >= 0 &&
		in.natCandidates[0].IsValid() && in.lanes[0].hasSession && in.lanes[1].hasSession
	if !mayPunch && s.punchedInWindow != [claim.Lanes]bool{} {
		s.punchedInWindow, s.failedPunches = [claim.Lanes]bool{}, s.failedPunches+1
	}
	confirmed := func(lane int) bool { return isDirectEndpoint(out.endpoints[lane]) && !s.directUnconfirmed[lane] }
	if confirmed(0) && confirmed(1) {
		s.failedPunches = 0
	}
	for lane := range claim.Lanes {
		switch {
		case confirmed(lane):
		case mayPunch && lane != in.sendingLane && (in.sendingLane == in.preferredLane || confirmed(in.sendingLane)):
			s.directUnconfirmed[lane], s.punchedInWindow[lane] = true, true
			if !isDirectEndpoint(out.endpoints[lane]) {
				out.endpoints[lane] = in.natCandidates[lane]
			}
		case s.directUnconfirmed[lane]:
			s.directUnconfirmed[lane] = false
			out.endpoints[lane], out.sendKeepalive[lane] = endpointForLane(in.usableRelays()[0].endpoint, lane), true
		}
		// Keep sending keepalives for the rest of the hole punching window. They hold this node's NAT mapping open, and
		// let the peer confirm the direct path.
		out.sendKeepalive[lane] = out.sendKeepalive[lane] || s.punchedInWindow[lane]
	}
	for lane := range claim.Lanes {
		out.avoidLane[lane] = mayPunch && !confirmed(lane) && confirmed(1-lane)
	}
	return s, out
}
