package observe

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

func TestLookupsOfKithWhyAreNotRecorded(t *testing.T) {
	for _, tt := range []struct {
		name, from, to string
		want           int
	}{
		{"a lookup of this agent", "10.244.1.5:65100", "10.244.2.7:53", 0},
		{"a lookup of another agent", "10.244.2.7:65101", "10.244.1.5:53", 0},
		{"a local pod's query from a probe port", "10.244.1.5:65101", "10.244.2.7:53", 1},
		{"another connection from the lookup's port", "10.244.1.5:65100", "10.244.2.7:80", 1},
		{"a remote pod's query from a probe port", "10.244.2.7:65102", "10.244.1.5:53", 1},
		{"a remote pod's query", "10.244.2.7:40000", "10.244.1.5:53", 1},
		{"an external query from a probe port", "198.51.100.1:65100", "10.244.1.5:53", 1},
	} {
		o, c := newObserverWithTable(), openConnection(tt.from, tt.to)
		o.IsAgentLookup = func(client netip.AddrPort) bool {
			return client.String() == "10.244.1.5:65100" || client.String() == "10.244.2.7:65101"
		}
		o.enqueueDenied([]flow.KernelEvent{deniedPacket(flow.Egress, tt.from, tt.to)}, 0)
		o.enqueueConntrackEvents([]flow.ConntrackEvent{{Connection: c.Connection}}, 0)
		scan := o.newOpenScan()
		scan.add(c)
		if got := [3]int{len(o.denied.takeBatch().events), len(o.allowed.takeBatch().events), len(scan.found)}; got != [3]int{tt.want, tt.want, tt.want} {
			t.Errorf("%s: got %v denied, allowed and open records, want %d of each", tt.name, got, tt.want)
		}
	}
}

// TestLookupIsNotRecordedIfItsNoticeIsLate models a busy agent, which reads the query's event before the notice.
func TestLookupIsNotRecordedIfItsNoticeIsLate(t *testing.T) {
	for client, want := range map[string]bool{"10.244.2.7:65101": false, "10.244.2.7:65102": true} {
		synctest.Test(t, func(t *testing.T) {
			o, noticeAt := newObserverWithTable(), time.Now().Add(batchInterval/2)
			o.IsAgentLookup = func(client netip.AddrPort) bool { return client.Port() == 65101 && time.Now().After(noticeAt) }
			go recordLoop(t.Context(), o.connectionsQueued.Subscribe(), nil, o.processAllowed)
			synctest.Wait()
			o.enqueueConntrackEvents([]flow.ConntrackEvent{{At: time.Now(), Connection: openConnection(client, "10.244.1.5:53").Connection}}, 0)
			time.Sleep(time.Second)
			if got := readRecordsAsText(t, o, flow.Query{}); (got != "") != want {
				t.Errorf("query from %s: got records %q, want a record: %t", client, got, want)
			}
		})
	}
}

func TestLateNoticeKeepsThePodsOwnQuery(t *testing.T) {
	o, sink := newNodeObserver()
	announced := false
	o.IsAgentLookup = func(client netip.AddrPort) bool { return announced && client.Port() == 65101 }
	o.enqueueConntrackEvents([]flow.ConntrackEvent{
		newConnection("10.244.1.5:65101", "10.244.2.7:53", time.Now()),
		newConnection("10.244.1.5:40000", "10.244.2.7:53", time.Now()),
	}, 0)
	o.processBatch(t.Context(), func() { announced = true })
	if len(sink.observed) != 1 || sink.observed[0].Count != 1 {
		t.Errorf("got %+v, want only the pod's own query", sink.observed)
	}
}
