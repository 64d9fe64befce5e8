package gossip

import "github.com/kithnet/kith/overlay/claim"

// Deprecated: Use Dropped.
type Unheard = Dropped

// Deprecated: Use BadMessage and InboxFull.
const (
	BadLetter   = BadMessage
	MailboxFull = InboxFull
)

// Deprecated: Use BadMessage or InboxFull.
func (g *Gossip) Refused(cause Cause) { g.limiter.countDrop(cause) }

// Deprecated: Use Undecryptable.
func (g *Gossip) Strangers() uint64 { return g.Undecryptable() }

// Deprecated: Use Dropped.
func (g *Gossip) Unheard() []Unheard { return g.Dropped() }

// Deprecated: Use Verifier.
type Judge interface {
	Hear(claim.Heard) error
	Conflict(name string)
}

type judgeVerifier struct{ Judge }

func (j judgeVerifier) Verify(h claim.Heard) error { return j.Hear(h) }
