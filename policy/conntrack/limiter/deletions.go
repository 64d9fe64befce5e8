package limiter

import (
	"net/netip"
	"sync"
	"time"
)

// batchDelay is how long a deletion waits for others to join it, if another deletion is already running.
const gatherFor = 300 * time.Millisecond

// deletionBatcher lets pods that are deleted concurrently share one scan of the conntrack table, which takes tens of
// milliseconds of CPU time even if the table is empty. A deletion with no other in progress starts at once.
type deletions struct {
	mu      sync.Mutex
	running int
	next    *deletion // the batch that has not started yet, or nil
}

// deletionBatch is one table scan, shared by all callers that joined it.
type deletion struct {
	addresses []netip.Addr
	done      chan struct{}
	err       error
}

// delete removes the conntrack entries of addresses. It only joins a batch that has not started, because a running scan
// may already have passed some of the entries.
func (d *deletions) delete(table Table, addresses []netip.Addr) error {
	d.mu.Lock()
	if joined := d.next; joined != nil {
		joined.addresses = append(joined.addresses, addresses...)
		d.mu.Unlock()
		<-joined.done
		return joined.err
	}
	own := &deletion{addresses: append([]netip.Addr(nil), addresses...), done: make(chan struct{})}
	if d.running > 0 {
		d.next = own
		d.mu.Unlock()
		time.Sleep(gatherFor)
		d.mu.Lock()
		d.next = nil
	}
	d.running++
	d.mu.Unlock()

	own.err = table.DeleteOf(own.addresses)

	d.mu.Lock()
	defer d.mu.Unlock()
	d.running--
	close(own.done)
	return own.err
}
