package gossip

import (
	"bytes"
	"context"
	"log/slog"
	"sync"

	"github.com/hashicorp/memberlist"
)

// directMessageQueues queues the outgoing and incoming messages that members send directly to each other. Each message
// is sent over its own TCP stream. Messages are dropped when a queue is full, so a sender that needs a response must
// retry.
type directMessageQueues struct {
	received   chan []byte
	outgoing   chan outgoingMessage
	countDrop  func(Cause)
	deadSendMu sync.Mutex // held while sending to a member that may be dead
}

type outgoingMessage struct {
	to      string
	message []byte
}

const (
	queueLength      = 256
	senderGoroutines = 4
	maxMessageBytes  = 4096 // more than twice the longest message that members send
)

func newOutbox(lost func(Cause)) *directMessageQueues {
	return &directMessageQueues{received: make(chan []byte, queueLength), outgoing: make(chan outgoingMessage, queueLength), countDrop: lost}
}

func (o *directMessageQueues) receive(message []byte) {
	if len(message) > maxMessageBytes {
		o.countDrop(MessageSize)
		return
	}
	select {
	case o.received <- bytes.Clone(message):
	default:
		o.countDrop(InboxFull)
	}
}

// Send queues a message for the named member, or drops it if the queue is full.
func (g *Gossip) Send(to string, message []byte) {
	select {
	case g.outbox.outgoing <- outgoingMessage{to, message}:
	default:
	}
}

// Received returns the channel of direct messages from other members. The consumer must authenticate the sender.
func (g *Gossip) Received() <-chan []byte { return g.outbox.received }

// runSenders sends queued messages until ctx is canceled.
func (g *Gossip) runSenders(ctx context.Context) {
	var all sync.WaitGroup
	for range senderGoroutines {
		all.Go(func() {
			for {
				select {
				case <-ctx.Done():
					return
				case p := <-g.outbox.outgoing:
					g.send(p)
				}
			}
		})
	}
	all.Wait()
}

// send delivers a message, even to a member that gossip reports dead, because such reports are unsigned and could be
// forged. Only one send to a dead member runs at a time, because it may block until it times out.
func (g *Gossip) send(p outgoingMessage) {
	to := g.findLiveMember(p.to)
	if to == nil {
		addr, known := g.roster.lastAddress(p.to)
		if !known || !g.outbox.deadSendMu.TryLock() {
			return
		}
		defer g.outbox.deadSendMu.Unlock()
		to = &memberlist.Node{Name: p.to, Addr: addr.Addr().AsSlice(), Port: addr.Port()}
	}
	if err := g.memberlist.SendReliable(to, p.message); err != nil {
		g.log.Debug("failed to send a gossip message", slog.String("member", p.to), slog.Any("error", err))
	}
}

// findLiveMember returns the named member unless memberlist considers it dead or does not know it.
func (g *Gossip) findLiveMember(name string) *memberlist.Node {
	for _, n := range g.memberlist.Members() {
		if n.Name == name {
			return n
		}
	}
	return nil
}
