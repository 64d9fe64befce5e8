package kernel

import (
	"context"
	"net/netip"

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/capture"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// ReadLog calls handle with the packets that the table logs, and the number of lost messages, until ctx is canceled. A
// packet has FromHeaders set if its destination before DNAT is unknown. Its Prefix says whether a socket listens now,
// even if the table did not know yet.
func (t *Table) ReadLog(ctx context.Context, handle func(all []flow.KernelEvent, lost uint64)) error {
	return capture.ReadLogged(ctx, nodefirewall.LogGroup, nodefirewall.Denial{Reply: true}.Chain(), func(all []flow.KernelEvent, lost uint64) {
		t.restoreDialedAddresses(all)
		t.correctTargets(ctx, all)
		handle(all, lost)
	})
}

// loggedConnection is what a logged packet's headers have in common with its element in the set of logged connections.
type loggedConnection struct {
	client     netip.AddrPort
	serverPort uint16
}

func (t *Table) restoreDialedAddresses(all []flow.KernelEvent) {
	bySet := map[string]map[loggedConnection][]netip.AddrPort{}
	for i, e := range all {
		d, ok := nodefirewall.DenialOf(e.Prefix)
		if !ok || !e.FromHeaders || d.Target == flow.TargetUnserved {
			continue
		}
		set := d.LoggedSet(e.Source.Addr())
		if bySet[set] == nil {
			bySet[set] = t.readLoggedSet(set)
		}
		if dialed := bySet[set][loggedConnection{e.Source, e.Destination.Port()}]; len(dialed) == 1 {
			if all[i].FromHeaders = false; dialed[0] != e.Destination {
				all[i].Service = dialed[0]
			}
		}
	}
}

func (t *Table) readLoggedSet(name string) map[loggedConnection][]netip.AddrPort {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := map[loggedConnection][]netip.AddrPort{}
	if t.table == nil {
		return all
	}
	elements, _ := t.table.SetWriter().RemainingTimeouts(name) // after an error, the dialed addresses stay unknown
	for e := range elements {
		client, dialed, serverPort := nodefirewall.ParseLoggedKey(e.Key.Low)
		c := loggedConnection{client, serverPort}
		all[c] = append(all[c], dialed)
	}
	return all
}
