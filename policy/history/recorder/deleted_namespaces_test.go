package recorder

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/history"
)

func TestFullHistoryEvictsTheOldestDeletedNamespaceFirst(t *testing.T) {
	c := newTestCluster(t)
	full := c.history()
	full.Since = c.now.Add(-history.Retention)
	for i := range history.MaxEntries {
		seen := c.now.Add(-20*day + time.Duration(i)*time.Minute)
		full.Entries = append(full.Entries, history.Entry{
			Subject: history.PodEndpoint("shop", "dns", "", nil), Peer: history.PodEndpoint(fmt.Sprint("preview-", i), "app", "", nil),
			Direction: history.Ingress, Protocol: "UDP", Port: 53, Verdict: history.Allowed, Answered: true, Repeated: true, FirstSeen: seen, LastSeen: seen,
		})
	}
	full = history.Merge(full, history.History{}, c.now, func(string) bool { return false })
	full.Gaps = nil
	if _, err := c.Put(t.Context(), "shop", TrafficHistory{History: full, Metadata: []byte("{}")}); err != nil {
		t.Fatal(err)
	}

	b := c.nodes["b"]
	b.NamespacesChanged(identity.NamespaceChange{Put: []identity.Namespace{{Name: "billing"}, {Name: "preview-0"}}})
	o := c.ingress("10.244.1.7")
	o.Source.Owner = &flow.Owner{Namespace: "billing", Pod: "invoices", Workload: "Deployment/invoices"}
	c.connect("b", o, answered())
	c.now = c.now.Add(history.WriteDelay)
	b.SyncDue(t.Context())

	entries := c.history().Entries
	for namespace, want := range map[string]bool{"billing": true, "preview-0": true, "preview-1": false, "preview-9": true} {
		if got := slices.ContainsFunc(entries, func(e history.Entry) bool { return e.Peer.Namespace == namespace }); got != want {
			t.Errorf("client in %s is stored: got %t, want %t", namespace, got, want)
		}
	}
	if got := c.now.Sub(c.checkGaps("Overflow")[0].Until); got < 19*day {
		t.Errorf("got a gap that ended %v ago, want it to cover only the evicted entries", got)
	}
}
