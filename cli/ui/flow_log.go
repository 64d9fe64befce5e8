package ui

import (
	"sync"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// maxLogEntries is the number of entries that are retained for browsers that connect later or reconnect.
const maxLogEntries = 10_000

// maxBatchEntries is the maximum number of entries in one server-sent event.
const maxBatchEntries = 500

// logEntry is a flow record or, if Message is set, a text, such as a warning that a node does not respond.
type logEntry struct {
	flow.Record
	Message string `json:"says,omitempty"`
}

// flowLog is a ring buffer of the latest entries. Each entry has a position: a sequence number that starts at 0 and
// never wraps.
type flowLog struct {
	mu      sync.Mutex
	entries []logEntry // the entry at position n is at index n % maxLogEntries
	next    uint64
	added   chan struct{} // closed and replaced when an entry is added
}

func newFlowLog() *flowLog { return &flowLog{added: make(chan struct{})} }

func (l *flowLog) addRecord(x flow.Record) {
	// Drop the labels: the page does not show them, and they take most of a record's memory.
	for _, p := range []*flow.Endpoint{&x.Source, &x.Destination} {
		if p.Owner != nil {
			owner := *p.Owner
			owner.Labels, p.Owner = nil, &owner
		}
	}
	l.add(logEntry{Record: x})
}

func (l *flowLog) addMessage(text string) {
	l.add(logEntry{Record: flow.Record{Time: time.Now()}, Message: text})
}

func (l *flowLog) add(e logEntry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.entries) < maxLogEntries {
		l.entries = append(l.entries, e)
	} else {
		l.entries[l.next%maxLogEntries] = e
	}
	l.next++
	close(l.added)
	l.added = make(chan struct{})
}

// nextPosition returns the position that the next entry will have.
func (l *flowLog) nextPosition() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.next
}

// readFrom returns a batch of entries that starts at position, and next, the position after that batch. missed is the
// number of entries that were overwritten before they could be read. more is closed when another entry is added.
func (l *flowLog) readFrom(position uint64) (batch []logEntry, next, missed uint64, more <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	oldest := l.next - uint64(len(l.entries))
	if position > l.next {
		position = oldest // the browser got this position from an earlier run of the server, so start over
	}
	if position < oldest {
		missed, position = oldest-position, oldest
	}
	for ; position < l.next && len(batch) < maxBatchEntries; position++ {
		batch = append(batch, l.entries[position%maxLogEntries])
	}
	return batch, position, missed, l.added
}
