package limiter

import (
	"net/netip"
	"sync"
	"time"
)

// gatherFor is how long a deletion waits for more of them, if another one runs when it comes.
const gatherFor = 300 * time.Millisecond

// deletions has pods that go at the same time share one walk through the kernel's table, which takes some ten milliseconds of a
// processor even where the table is empty. A pod that goes alone waits for nothing.
type deletions struct {
	mu      sync.Mutex
	running int
	next    *deletion // has not begun; nil: nobody waits
}

// deletion is one for all who have joined it.
type deletion struct {
	addresses []netip.Addr
	done      chan struct{}
	err       error
}

// delete returns the error of a deletion of the addresses' connections that began after the call: an earlier one may have passed some by.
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
