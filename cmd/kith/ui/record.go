package ui

import (
	"sync"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// maxLogEntries is the number of entries that are retained for browsers that connect later or reconnect.
const mostRecords = 10_000

// maxBatchEntries is the maximum number of entries in one server-sent event.
const atOnce = 500

// logEntry is a flow record, or a message about the nodes that send the records.
type entry struct {
	flow.Record
	Says string `json:"says,omitempty"`
}

// flowLog is a ring buffer of the latest entries. Each entry has a position, which increases by one per entry.
type record struct {
	mu   sync.Mutex
	all  []entry // the entry at position n is at index n % maxLogEntries
	next uint64
	more chan struct{} // closed and replaced when an entry is added
}

func newRecord() *record { return &record{more: make(chan struct{})} }

func (r *record) take(x flow.Record) {
	// Drop the labels: the page does not show them, and they take most of a record's memory.
	for _, p := range []*flow.Party{&x.Source, &x.Destination} {
		if p.Who != nil {
			who := *p.Who
			who.Labels, p.Who = nil, &who
		}
	}
	r.add(entry{Record: x})
}

func (r *record) say(text string) { r.add(entry{Record: flow.Record{Time: time.Now()}, Says: text}) }

func (r *record) add(e entry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.all) < mostRecords {
		r.all = append(r.all, e)
	} else {
		r.all[r.next%mostRecords] = e
	}
	r.next++
	close(r.more)
	r.more = make(chan struct{})
}

// nextPosition returns the position that the next entry will have.
func (r *record) place() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.next
}

// readFrom returns a batch of entries that starts at position, the position after that batch, the number of entries
// that were overwritten before they could be read, and a channel that is closed when the next entry is added.
func (r *record) after(place uint64) (some []entry, next, missed uint64, more <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	oldest := r.next - uint64(len(r.all))
	if place > r.next {
		place = oldest // the position is from a previous server process
	}
	if place < oldest {
		missed, place = oldest-place, oldest
	}
	for ; place < r.next && len(some) < atOnce; place++ {
		some = append(some, r.all[place%mostRecords])
	}
	return some, place, missed, r.more
}
