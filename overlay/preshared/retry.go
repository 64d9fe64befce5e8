package preshared

import (
	"crypto/mlkem"
	"errors"
	"time"
)

// An unanswered request is repeated unchanged, and the peer repeats its response. A retry therefore derives no key, and
// the response to any copy counts. Only a new request invalidates the previous one. It is sent in two cases:
//   - The peer has refused the request.
//   - The request has expired. The peer reads the sequence number as the sending time, so it must stay recent.

const (
	// responseTimeout is how long a request waits before it is first repeated. Later copies wait twice as long.
	responseTimeout = 3 * time.Second
	// maxResponseTimeout limits the timeout, which doubles whenever a response arrives for an expired request.
	maxResponseTimeout = 48 * time.Second
	// timeoutsPerRequest is the lifetime of a request, as a multiple of its timeout.
	timeoutsPerRequest = 5
)

// pendingRequest is a request that this node has sent and that awaits a response.
type pendingRequest struct {
	message          *message
	signed           []byte
	decapsulationKey *mlkem.DecapsulationKey768

	firstSent, lastSent time.Time
	timeout             time.Duration
	// lateFrom is the lowest sequence number whose response can still show that the timeout is too short.
	lateFrom uint64

	refusedAt    time.Time // zero unless the peer has refused the request
	peerSequence uint64    // the sequence number that the peer asked for at refusedAt
}

func (r *pendingRequest) retryAt() time.Time {
	if r.lastSent.Equal(r.firstSent) || !r.refusedAt.IsZero() {
		return r.lastSent.Add(r.timeout)
	}
	return r.lastSent.Add(2 * r.timeout)
}

// isOpen reports whether the request has neither expired nor been refused.
func (r *pendingRequest) isOpen(now time.Time) bool {
	return r.refusedAt.IsZero() && now.Sub(r.firstSent) < timeoutsPerRequest*r.timeout
}

// nextSequence returns the lowest sequence number for the request that replaces r. After a refusal, that number follows
// the peer's clock.
func (r *pendingRequest) nextSequence(now time.Time) uint64 {
	if r.refusedAt.IsZero() {
		return r.message.sequence + 1
	}
	return r.peerSequence + uint64(max(0, now.Sub(r.refusedAt)))
}

// observeLateResponse doubles the timeout if m answers a request that r has replaced. Silence does not do that, because
// a long timeout would delay the recovery from an outage.
func (r *pendingRequest) observeLateResponse(m *message) {
	if r.lateFrom <= m.sequence && m.sequence < r.message.sequence {
		r.timeout = min(2*r.timeout, maxResponseTimeout)
		r.lateFrom = m.sequence + 1
	}
}

// Handle processes a message from peer, and returns the reply to send, or nil if there is none. A valid request that
// is rejected gets both an error and a reply: the earlier response if the request is a copy, and otherwise a refusal.
//
// A refusal carries a sequence number that this node accepts as new, so that the peer's clock need not be correct. It
// is encoded as a decline whose sequence number differs from the request's.
func (n *Negotiator) Handle(b []byte, peer Peer, now time.Time) ([]byte, error) {
	reply, rejection := n.accept(b, peer, now)
	if !errors.Is(rejection, errReplay) && !errors.Is(rejection, errBusy) {
		return reply, rejection
	}
	m, err := parse(b)
	if err != nil {
		return nil, err
	}
	pair, requestHash := peer.keyPair(int(m.lane)), m.hash()
	if sent := n.responses[pair]; sent.requestHash == requestHash {
		return sent.signed, rejection
	}
	n.refused[pair] = max(n.refused[pair], m.sequence)
	next := max(uint64(now.UnixNano()), n.secrets[pair].Sequence, n.refused[pair]) + 1
	return n.newMessage(kindDecline, peer, int(m.lane), next, requestHash[:]).encodeAndSign(n.self, peer), rejection
}
