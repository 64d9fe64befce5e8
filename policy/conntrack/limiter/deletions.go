package limiter

import (
	"net/netip"
	"sync"
	"time"
)

// batchDelay is how long a new batch waits to collect more deletions before it scans the table. The delay applies only
// if another scan is already running.
const batchDelay = 300 * time.Millisecond

// deletionBatcher lets pods that are deleted concurrently share one scan of the conntrack table, which takes tens of
// milliseconds of CPU time even if the table is empty. A deletion with no other in progress starts at once.
type deletionBatcher struct {
	mu           sync.Mutex
	runningScans int
	pending      *deletionBatch // the batch that has not started yet, or nil
}

// deletionBatch is one table scan, shared by all callers that joined it.
type deletionBatch struct {
	addresses []netip.Addr
	done      chan struct{}
	err       error
}

// delete removes the conntrack entries of addresses, and blocks until they are gone. The call joins a pending batch but
// never a running one, because a running scan may already have passed some of the entries.
func (d *deletionBatcher) delete(table Table, addresses []netip.Addr) error {
	d.mu.Lock()
	if joined := d.pending; joined != nil {
		joined.addresses = append(joined.addresses, addresses...)
		d.mu.Unlock()
		<-joined.done
		return joined.err
	}
	batch := &deletionBatch{addresses: append([]netip.Addr(nil), addresses...), done: make(chan struct{})}
	if d.runningScans > 0 {
		d.pending = batch
		d.mu.Unlock()
		time.Sleep(batchDelay)
		d.mu.Lock()
		d.pending = nil
	}
	d.runningScans++
	d.mu.Unlock()

	batch.err = table.DeleteByIP(batch.addresses)

	d.mu.Lock()
	defer d.mu.Unlock()
	d.runningScans--
	close(batch.done)
	return batch.err
}
