// Package rotation decides when a node replaces the WireGuard key of a lane (one of its two WireGuard devices), and
// which lane it sends on to each peer, so that key rotation loses no packets.
//
// Input: the time, the local key generation (rotation counter), and each peer's verified claim (signed key
// advertisement), liveness and handshake times. Output: the action to take on the local keys, the settled generation to
// advertise, and the sending lane for each peer.
//
// The current generation's key is on lane generation%2, and the previous generation's key is on the other lane. Two
// nodes use the lane of the lower of their two generations, as soon as that lane has completed a handshake. A node is
// "settled" in a generation when it sends to every live peer on that generation's lane.
//
// A node starts the next generation by rekeying its idle lane. It does that when a rotation is due or a peer has
// started one, but only after it and all live peers have advertised that they are settled in its current generation.
//
// Invariants:
//   - A lane is never rekeyed while a live peer sends on it to this node, or this node sends on it to a live peer. This
//     holds even if claims are delayed or lost, because a node advertises the lowest generation it has settled in with
//     any peer, and a pair stays on a lane until both nodes have advertised the next generation.
//   - Traffic moves to a lane only after a handshake with that lane's current keys.
//   - While all live nodes receive each other's claims, every rotation completes on all of them.
//   - Nodes that are new or were offline catch up, even if they are the majority.
//   - One claim makes another node rotate at most three times, however far ahead its generation is.
//
// Out of scope: key material, claims and their signatures, the kernel and the clock.
package rotation

import (
	"cmp"
	"slices"
	"time"

	"github.com/kithnet/kith/overlay/claim"
)

// RejectAfterTime is WireGuard's Reject-After-Time. A lane whose last handshake is at least this old has no usable
// session. Traffic does not leave a silent lane before that time, because leaving earlier can restart the peer's idle
// timer, and so delay that peer's move.
const RejectAfterTime = 180 * time.Second

// overdueAfter is how long peers may take to follow a rotation before they are reported.
const overdueAfter = time.Minute

// Peer is the rotation state of another node.
//
// Lane is the lane that the routes to the peer currently use, or negative if there are none. Handshake is the time of
// each lane's last handshake with its current keys, or zero if there was none. PresharedKeyReady is true for each lane
// that has its preshared key installed or needs none. KeepPeer is true for each lane whose WireGuard peer must not be
// removed, as it would be if either node rekeyed the lane.
type Peer struct {
	Name                          string
	Alive                         bool
	Generation, SettledGeneration uint32
	Lane                          int
	Handshake                     [claim.Lanes]time.Time
	PresharedKeyReady             [claim.Lanes]bool
	KeepPeer                      [claim.Lanes]bool
}

// Input is the state that a [Decision] is based on. Generation is the local key generation, and Due requests a rotation
// to the next generation.
type Input struct {
	Now        time.Time
	Generation uint32
	Due        bool
	Peers      []Peer
}

// Action is an operation on the local node's WireGuard keys.
type Action uint8

// NoAction leaves the keys unchanged. Renumber keeps the keys but renumbers them as Decision.Generation. Rekey rekeys
// the idle lane, which starts the next generation.
const (
	NoAction Action = iota
	Renumber
	Rekey
)

// Decision is the result of [Rotation.Decide].
//
// SettledGeneration is the settled generation to advertise, computed before Action is applied. Lanes maps each peer's
// name to the lane to send on. BlockedBy lists the live peers that block a pending rotation, starting with those that
// lag behind. If no rotation is pending, it lists the live peers that have not followed the last rotation for a minute.
type Decision struct {
	Action            Action
	Generation        uint32 // new generation number if Action is Renumber
	SettledGeneration uint32
	Lanes             map[string]int
	InProgress        bool // a rotation is in progress, so call Decide again soon
	BlockedBy         []string
}

// Rotation decides when to rotate keys. It tracks how long all live nodes have been settled, that is, sending with the
// current key generation.
type Rotation struct {
	holdTime     time.Duration
	lastDecision time.Time // time of the previous call to Decide
	settledSince time.Time
	livePeers    []string
	// restartedByPause is set once a pause between two decisions has restarted the current hold.
	restartedByPause bool
	// unfinishedSince is since when some peer has not followed this node's last rotation; zero if all have.
	unfinishedSince time.Time
}

// New returns a Rotation that rekeys only after all live nodes have been settled for the duration hold. The delay
// leaves time to receive the key advertisement of a node that has just started.
func New(hold time.Duration) *Rotation { return &Rotation{holdTime: hold} }

// Decide returns the next action on the local keys, and the sending lane for each peer.
func (r *Rotation) Decide(in Input) Decision {
	d := Decision{SettledGeneration: in.Generation, Lanes: make(map[string]int, len(in.Peers))}
	for _, p := range in.Peers {
		lane := in.SendingLane(p)
		d.Lanes[p.Name] = lane
		if p.Alive {
			d.SettledGeneration = min(d.SettledGeneration, settledGeneration(in.Generation, p.Generation, lane))
		}
		if in.keepsNextLane(p) {
			d.SettledGeneration = min(d.SettledGeneration, in.Generation-min(in.Generation, 1))
		}
	}
	d.Action, d.Generation = in.skipAheadIfFarBehind()
	wanted := in.Due || in.PeersAhead()
	if !wanted {
		r.settledSince = time.Time{}
	}
	d.BlockedBy = r.overduePeers(in)
	d.InProgress = wanted || d.SettledGeneration < in.Generation || d.Action != NoAction
	if d.Action == NoAction && wanted {
		d.BlockedBy = in.blockingPeers()
		if r.holdElapsed(in, d.BlockedBy) {
			d.Action = Rekey
		}
	}
	r.lastDecision = in.Now
	return d
}

// overduePeers returns the live peers that lack this node's generation or its preshared key, once there have been such
// peers for overdueAfter.
func (r *Rotation) overduePeers(in Input) []string {
	var names []string
	for _, p := range in.Peers {
		followed := p.Generation >= in.Generation && p.PresharedKeyReady[in.Generation%claim.Lanes]
		if p.Alive && !followed && in.Generation > claim.FirstGeneration {
			names = append(names, p.Name)
		}
	}
	if len(names) == 0 {
		r.unfinishedSince = time.Time{}
		return nil
	}
	r.unfinishedSince = cmp.Or(r.unfinishedSince, in.Now)
	if in.Now.Sub(r.unfinishedSince) < overdueAfter {
		return nil
	}
	slices.Sort(names)
	return names
}

// SendingLane returns the lane on which to send to p. Among the lanes with a session, it prefers a lane with a
// preshared key, and then the lane of the lower of the two nodes' generations. If no lane has a session, it keeps the
// current lane.
func (in Input) SendingLane(p Peer) int {
	best := int(min(in.Generation, p.Generation) % claim.Lanes)
	if p.Lane < 0 {
		p.Lane = best
	}
	other := 1 - best
	switch {
	case !in.hasSession(p, best) && !in.hasSession(p, other):
		return p.Lane
	case !in.hasSession(p, best):
		return other
	case !in.hasSession(p, other) || p.PresharedKeyReady[best] || !p.PresharedKeyReady[other]:
		return best
	}
	return other
}

func (in Input) hasSession(p Peer, lane int) bool {
	return !p.Handshake[lane].IsZero() && in.Now.Sub(p.Handshake[lane]) < RejectAfterTime
}

// keepsNextLane reports whether the next rotation would remove a WireGuard peer that must stay. This node then does not
// advertise that it is settled, so that no node starts that rotation.
func (in Input) keepsNextLane(p Peer) bool { return p.KeepPeer[(in.Generation+1)%claim.Lanes] }

// settledGeneration returns the key generation that this node actually uses with one peer, given both nodes'
// generations and the lane that this node sends on.
func settledGeneration(own, other uint32, lane int) uint32 {
	lower := min(own, other)
	if lane != int(lower%claim.Lanes) {
		return lower - min(lower, 1)
	}
	return lower
}

// PeersAhead reports whether this node should rotate to catch up with a live peer.
func (in Input) PeersAhead() bool { return in.targetGeneration() > in.Generation }

// targetGeneration returns the highest generation among the live peers. One peer is enough, because new nodes can
// outnumber the old ones, which cannot rotate until all nodes have caught up. An implausible generation counts only if
// it is this node's next one, or if the majority has reached it.
func (in Input) targetGeneration() uint32 {
	target, limit := in.majorityGeneration(), maxPlausibleGeneration(in.Now)
	for _, p := range in.Peers {
		credible := int64(p.Generation) <= limit || p.Generation == in.Generation+1
		if p.Alive && credible {
			target = max(target, p.Generation)
		}
	}
	return target
}

// maxPlausibleGeneration returns the highest generation to which a minority can make other nodes skip. Without a limit,
// one node could make the counter overflow. The limit grows by one per minute, because one claim could move a cluster
// to a fixed limit, and so end the catch-up for good. The limit is the Unix time in minutes, and at least 16,777,216.
// Above it, a node skips ahead only to the majority's generation.
func maxPlausibleGeneration(now time.Time) int64 {
	const withUnsetClock = 1 << 24
	return max(withUnsetClock, now.Unix()/60)
}

// majorityGeneration returns the highest generation that more than half of the live peers have reached.
func (in Input) majorityGeneration() uint32 {
	var all []uint32
	for _, p := range in.Peers {
		if p.Alive {
			all = append(all, p.Generation)
		}
	}
	return lowerMedian(all)
}

// lowerMedian sorts all, and returns the highest value that more than half of them have reached, or 0.
func lowerMedian(all []uint32) uint32 {
	if len(all) == 0 {
		return 0
	}
	slices.Sort(all)
	return all[(len(all)-1)/2]
}

// StartGeneration returns the generation for the keys of a new node, given the generations of the other nodes. That is
// the highest one that more than half of them have reached, so a minority cannot raise it. It ignores an implausible
// result, because a new node does not know yet which nodes are alive.
func StartGeneration(others []uint32, now time.Time) uint32 {
	median := lowerMedian(slices.Clone(others))
	if int64(median) > maxPlausibleGeneration(now) {
		return claim.FirstGeneration
	}
	return max(median, claim.FirstGeneration)
}

// skipAheadIfFarBehind returns Renumber and a new generation number if this node is far behind, as
// after an outage. The new number has the same parity as the old, so that the keys stay on their lanes. It is at least
// two below the target generation, so that both lanes are still rekeyed before this node reaches the target.
func (in Input) skipAheadIfFarBehind() (Action, uint32) {
	target := in.targetGeneration()
	to := target - min(target, claim.Lanes)
	if to%claim.Lanes != in.Generation%claim.Lanes {
		to--
	}
	if to <= in.Generation || target <= claim.Lanes {
		return NoAction, 0
	}
	return Renumber, to
}

// blockingPeers returns the live peers that block a rotation. It first lists the peers that have not reached the local
// generation, or that this node does not yet reach on that generation's lane. It then lists the peers that advertise
// that they have not settled in that generation. A peer that is unsettled only because it waits for the slowest node is
// omitted.
func (in Input) blockingPeers() []string {
	lowest := in.Generation
	for _, p := range in.Peers {
		if p.Alive {
			lowest = min(lowest, p.Generation)
		}
	}
	var lagging, unsettled []string
	for _, p := range in.Peers {
		switch {
		case in.keepsNextLane(p):
			lagging = append(lagging, p.Name)
		case !p.Alive:
		case settledGeneration(in.Generation, p.Generation, in.SendingLane(p)) < in.Generation:
			lagging = append(lagging, p.Name)
		case p.SettledGeneration < in.Generation && (lowest == in.Generation || p.SettledGeneration+1 < lowest):
			unsettled = append(unsettled, p.Name)
		}
	}
	slices.Sort(lagging)
	slices.Sort(unsettled)
	return append(lagging, unsettled...)
}

// holdElapsed reports whether r.holdTime has passed with no peer blocking the rotation and no change in the set of live
// peers. It restarts the timer when it returns true.
func (r *Rotation) holdElapsed(in Input, blockingPeers []string) bool {
	var alive []string
	for _, p := range in.Peers {
		if p.Alive {
			alive = append(alive, p.Name)
		}
	}
	slices.Sort(alive)
	if len(blockingPeers) > 0 || r.settledSince.IsZero() || !slices.Equal(alive, r.livePeers) {
		r.settledSince, r.livePeers = in.Now, alive
		r.restartedByPause = false
	} else if in.Now.Sub(r.lastDecision) > r.holdTime && !r.restartedByPause {
		// An agent that was paused may not have read the newest claims yet. Only one pause restarts the hold, because
		// a slow agent pauses before every decision.
		r.settledSince, r.restartedByPause = in.Now, true
	}
	if len(blockingPeers) > 0 || in.Now.Sub(r.settledSince) < r.holdTime {
		return false
	}
	r.settledSince = time.Time{}
	return true
}
