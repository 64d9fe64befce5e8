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
	countDrop  func(DropCause)
	deadSendMu sync.Mutex // held while sending to a member that may be dead

	mu     sync.Mutex
	length int                      // the limit of each queue
	queued map[outgoingMessage]bool // the contents of outgoing
}

type outgoingMessage struct{ to, message string }

const (
	// The queues grow with the cluster, because a new node exchanges a few messages with every member at once.
	minQueueLength   = 256
	maxQueueLength   = 4096
	messagesPerPeer  = 4
	senderGoroutines = 4
	maxMessageBytes  = 4096 // more than twice the longest message that members send
)

func newDirectMessageQueues(countDrop func(DropCause)) *directMessageQueues {
	return &directMessageQueues{
		received: make(chan []byte, maxQueueLength), outgoing: make(chan outgoingMessage, maxQueueLength), countDrop: countDrop,
		length: minQueueLength, queued: map[outgoingMessage]bool{},
	}
}

func (q *directMessageQueues) resize(peers int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.length = min(max(messagesPerPeer*peers, minQueueLength), maxQueueLength)
}

func (q *directMessageQueues) receive(message []byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case len(message) > maxMessageBytes:
		q.countDrop(MessageSize)
	case len(q.received) >= q.length:
		q.countDrop(InboxFull)
	default:
		q.received <- bytes.Clone(message)
	}
}

// Send queues a message for the named member. It drops the message if the queue is full or already has a copy, so that
// retries do not lengthen a backlog.
func (g *Gossip) Send(to string, message []byte) {
	o, m := g.messages, outgoingMessage{to, string(message)}
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.outgoing) < o.length && !o.queued[m] {
		o.queued[m] = true
		o.outgoing <- m
	}
}

func (q *directMessageQueues) markDequeued(m outgoingMessage) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.queued, m)
}

// Received returns the channel of direct messages from other members. The consumer must authenticate the sender.
func (g *Gossip) Received() <-chan []byte { return g.messages.received }

// runSenders sends queued messages until ctx is canceled.
func (g *Gossip) runSenders(ctx context.Context) {
	var all sync.WaitGroup
	for range senderGoroutines {
		all.Go(func() {
			for {
				select {
				case <-ctx.Done():
					return
				case p := <-g.messages.outgoing:
					g.messages.markDequeued(p)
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
		addr, known := g.memberTable.lastAddress(p.to)
		if !known || !g.messages.deadSendMu.TryLock() {
			return
		}
		defer g.messages.deadSendMu.Unlock()
		to = &memberlist.Node{Name: p.to, Addr: addr.Addr().AsSlice(), Port: addr.Port()}
	}
	if err := g.memberlist.SendReliable(to, []byte(p.message)); err != nil {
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
