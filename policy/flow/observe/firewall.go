package observe

import (
	"slices"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// firewallRingBytes is the memory limit for the records of each flow.FirewallTarget. It is used only on a node with a
// firewall, and holds about 2,000 records.
const firewallRingBytes = 4 << 20

func newFirewallBacklogs() (all []*backlog) {
	for range flow.FirewallTargets() {
		all = append(all, newBacklog("", 0, firewallRingBytes))
	}
	return all
}

// AddFirewallRecords stores records and loss records of the node firewall. Only a query with [flow.Query.Firewall]
// returns them, and they evict only records with the same target.
func (o *Observer) AddFirewallRecords(records []flow.Record) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, r := range records {
		if ring := o.firewall[slices.Index(flow.FirewallTargets(), r.Firewall)].ring; r.Lost > 0 {
			ring.AddLoss(r)
		} else {
			ring.Add(r)
		}
	}
	o.eventsQueued.Notify()
}

// flushDueFirewallRepeats stores the merged repeats that are due, and reports whether any repeats are still being
// merged.
func (o *Observer) flushDueFirewallRepeats(now time.Time) (more bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, b := range o.firewall {
		more = b.ring.FlushDue(now) || more
	}
	return more
}

func (o *Observer) backlogsFor(q flow.Query) []*backlog {
	switch {
	case q.Resets:
		return []*backlog{o.resets}
	case q.Firewall:
		return o.firewall
	}
	return o.backlogsWith(q.Verdict)
}
