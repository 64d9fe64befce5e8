package gossip

import (
	"bytes"
	"context"
	"log/slog"
	"sync"

	"github.com/hashicorp/memberlist"
)

// outbox carries messages from one member to one other, each over a stream of its
// own. Where they come faster than they are taken, they are dropped: who needs an
// answer asks again.
type outbox struct {
	received chan []byte
	queue    chan outgoing
	lost     func(Cause)
	doubtful sync.Mutex // of the one who goes to a member that may be dead
}

type outgoing struct {
	to      string
	message []byte
}

const (
	queueLength = 256
	senders     = 4
	maxMessage  = 4096 // more than twice the longest that members send
)

func newOutbox(lost func(Cause)) *outbox {
	return &outbox{received: make(chan []byte, queueLength), queue: make(chan outgoing, queueLength), lost: lost}
}

func (p *outbox) receive(message []byte) {
	if len(message) > maxMessage {
		p.lost(MessageSize)
		return
	}
	select {
	case p.received <- bytes.Clone(message):
	default:
		p.lost(InboxFull)
	}
}

// Send queues a message for a member.
func (g *Gossip) Send(to string, message []byte) {
	select {
	case g.outbox.queue <- outgoing{to, message}:
	default:
	}
}

// Received gives what other members have sent. Who it is from, only the message says.
func (g *Gossip) Received() <-chan []byte { return g.outbox.received }

// runSenders sends what is queued until ctx ends.
func (g *Gossip) runSenders(ctx context.Context) {
	var all sync.WaitGroup
	for range senders {
		all.Go(func() {
			for {
				select {
				case <-ctx.Done():
					return
				case p := <-g.outbox.queue:
					g.send(p)
				}
			}
		})
	}
	all.Wait()
}

// send brings a outgoing also to a member that gossip calls dead, since nobody signs that. One at a time goes there: it
// may take long, and to no end.
func (g *Gossip) send(p outgoing) {
	to := g.member(p.to)
	if to == nil {
		addr, known := g.roster.address(p.to)
		if !known || !g.outbox.doubtful.TryLock() {
			return
		}
		defer g.outbox.doubtful.Unlock()
		to = &memberlist.Node{Name: p.to, Addr: addr.Addr().AsSlice(), Port: addr.Port()}
	}
	if err := g.list.SendReliable(to, p.message); err != nil {
		g.log.Debug("failed to send a gossip message", slog.String("member", p.to), slog.Any("error", err))
	}
}

// member finds one that memberlist does not hold for dead.
func (g *Gossip) member(name string) *memberlist.Node {
	for _, n := range g.list.Members() {
		if n.Name == name {
			return n
		}
	}
	return nil
}
