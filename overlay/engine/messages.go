package engine

import (
	"sync"
	"time"

	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/preshared"
)

// Messenger exchanges preshared key negotiation messages with other members, and counts the rejected ones.
type Messenger interface {
	Send(to string, message []byte)
	Received() <-chan []byte
	// BadMessage counts a message that is malformed or fails authentication.
	BadMessage()
	// InboxFull counts a valid message that was dropped by the rate limit, or because a newer one is queued.
	InboxFull()
}

// maxMessagesPerStep is the maximum number of messages that one Lanes.Step processes.
const messagesAtOnce = 64

// inbox queues negotiation messages until Lanes.Step reads them. It accepts only messages that a known node has signed
// for this one. Each sender has its own rate limit and one slot per message kind and lane, so a flood cannot displace
// other senders.
type inbox struct {
	self  string
	count Messenger

	mu       sync.Mutex
	uid      string
	senders  map[string]*sender
	messages map[preshared.Heading]message
	order    []preshared.Heading // keys of messages, in order of arrival
}

type sender struct {
	party  preshared.Other
	budget claim.Budget
}

type message struct {
	number uint64
	text   []byte
}

func newInbox(self, uid string, count Messenger) *inbox {
	return &inbox{self: self, uid: uid, count: count, senders: map[string]*sender{}, messages: map[preshared.Heading]message{}}
}

// setSenders sets the nodes whose messages are accepted, and this node's UID unless uid is empty.
func (b *inbox) know(uid string, others []other) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if uid != "" {
		b.uid = uid
	}
	before := b.senders
	b.senders = make(map[string]*sender, len(others))
	for _, o := range others {
		s := before[o.Name]
		if s == nil {
			s = &sender{budget: claim.Budget{Burst: 16, PerSecond: 4}}
		}
		s.party = o.party
		b.senders[o.Name] = s
	}
}

// enqueue verifies and queues a message, replacing an older one in the same slot. It reports whether the message was
// accepted.
func (b *inbox) put(text []byte, now time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	name, err := preshared.Sender(text)
	from := b.senders[name]
	if err != nil || from == nil {
		b.count.BadMessage()
		return false
	}
	about, number, err := preshared.Verify(text, b.self, b.uid, from.party)
	if err != nil {
		b.count.BadMessage()
		return false
	}
	waiting, occupied := b.messages[about]
	if waiting.number > number || !from.budget.Take(now) {
		b.count.InboxFull()
		return false
	}
	if !occupied {
		b.order = append(b.order, about)
	}
	b.messages[about] = message{number: number, text: text}
	return true
}

// dequeue removes and returns up to limit messages, oldest first.
func (b *inbox) take(most int) (texts [][]byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now, later := b.order[:min(most, len(b.order))], b.order[min(most, len(b.order)):]
	for _, about := range now {
		texts = append(texts, b.messages[about].text)
		delete(b.messages, about)
	}
	b.order = append([]preshared.Heading(nil), later...)
	return texts
}

// isEmpty reports whether no messages are queued.
func (b *inbox) empty() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.order) == 0
}
