package observe

import (
	"context"
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
)

// runNodeObserver runs an Observer like that of newNodeObserver, but without a Sink. Each query of its compiler takes
// queryTime, and its DrainConnections delivers the events in *socket as delayed ones.
func runNodeObserver(t *testing.T, queryTime time.Duration, socket *[]flow.ConntrackEvent) (*Observer, fakeNFLOG) {
	o, _ := newNodeObserver()
	k, withCompiler := make(fakeNFLOG), o.WithCompiler
	o.Sink, o.ReadDenied = nil, k.listen
	o.WithCompiler = func(ctx context.Context, query func(*compile.Compiler)) error {
		select {
		case <-time.After(queryTime):
			return withCompiler(ctx, query)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	o.DrainConnections = func(context.Context, time.Duration) {
		for i := range *socket {
			(*socket)[i].At, (*socket)[i].Delayed = time.Now(), true
		}
		o.enqueueConntrackEvents(*socket, 0)
		*socket = nil
	}
	go func() { _ = o.Run(t.Context()) }()
	synctest.Wait()
	return o, k
}

func distinctConnections(n int) (all []flow.ConntrackEvent) {
	for i := range n {
		all = append(all, newConnection("10.244.2.7:4000", fmt.Sprintf("198.18.%d.%d:443", i>>8, i&255), time.Now()))
	}
	return all
}

// The burst takes five seconds to record. Denials arrive meanwhile, at nearly their documented limit.
func TestDenialsAreNeitherDelayedNorLostDuringABurstOfAllowedFlows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const queryTime, rounds, perRound = 100 * time.Millisecond, 15, maxDeniedPerBatch
		o, k := runNodeObserver(t, queryTime, new([]flow.ConntrackEvent))
		var received uint64
		go func() {
			_ = o.Read(t.Context(), flow.Query{Follow: true, Filter: flow.Filter{Verdict: flow.Denied}}, func(all []flow.Record) error {
				for _, r := range all {
					received += r.Count
				}
				return nil
			})
		}()
		o.enqueueConntrackEvents(distinctConnections(allowedBurst), 0)
		for round := range rounds {
			synctest.Wait()
			var packets []flow.KernelEvent
			for i := range perRound {
				packets = append(packets, deniedPacket(flow.Ingress, "10.244.1.5:4000", fmt.Sprint("10.244.2.7:", 1+round*perRound+i)))
			}
			k.sendDenied(packets...)
			time.Sleep(batchInterval)
			synctest.Wait()
			if want := uint64(round+1) * perRound; received != want {
				t.Fatalf("round %d: got %d denials, want %d", round, received, want)
			}
		}
	})
}

func TestFlowsOfAPodShareItsPolicies(t *testing.T) {
	o, sink := newNodeObserver()
	addAllowingPolicies(t, o, 3)
	o.enqueueConntrackEvents(append(distinctConnections(2), newConnection("10.244.2.7:4000", "10.244.1.5:80", time.Now())), 0)
	o.processBatch(t.Context(), func() {})
	if len(sink.observed) != 3 {
		t.Fatalf("got %d records, want 3", len(sink.observed))
	}
	for _, r := range sink.observed {
		if &r.Cluster.Policies[0] != &sink.observed[0].Cluster.Policies[0] {
			t.Errorf("the flow to %s has its own copy of the policies", r.Destination)
		}
	}
}

func TestQueryIncludesDelayedConnectionsWithoutWaitingForTheNextBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var socket []flow.ConntrackEvent
		o, _ := runNodeObserver(t, time.Millisecond, &socket)
		for i, e := range distinctConnections(3) {
			socket = append(socket, e)
			start, got := time.Now(), 0
			if err := o.Read(t.Context(), flow.Query{}, func(all []flow.Record) error { got = len(all); return nil }); err != nil {
				t.Fatal(err)
			}
			if waited := time.Since(start); got != i+1 || waited != time.Millisecond {
				t.Errorf("got %d records after %v, want %d after one query of the compiler", got, waited, i+1)
			}
		}
	})
}

func TestBurstHoldsUpChangesOnlyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		socket := distinctConnections(allowedBurst)
		o, _ := runNodeObserver(t, time.Second, &socket)
		start := time.Now()
		for range 10 {
			<-o.Drain(t.Context())
		}
		if waited := time.Since(start); waited != maxDrainWait {
			t.Errorf("ten changes waited for %v, want %v", waited, maxDrainWait)
		}
	})
}

func TestOnlyAFollowerOfAllowedConnectionsPreventsDelays(t *testing.T) {
	read := func(q flow.Query) func(context.Context, *Observer) error {
		q.Follow = true
		return func(ctx context.Context, o *Observer) error {
			return o.Read(ctx, q, func([]flow.Record) error { return nil })
		}
	}
	subscribe := func(v flow.Verdict) func(context.Context, *Observer) error {
		return func(ctx context.Context, o *Observer) error {
			return o.Follow(ctx, flow.Subscription{Verdict: v}, func([]flow.Record) {})
		}
	}
	for name, c := range map[string]struct {
		follow func(context.Context, *Observer) error
		want   bool
	}{
		"kith flows":        {read(flow.Query{}), true},
		"a trial":           {read(flow.Query{Filter: flow.Filter{Verdict: flow.Denied}}), false},
		"the node firewall": {read(flow.Query{Firewall: true}), false},
		"the export of all": {subscribe(""), true},
		"Events of denials": {subscribe(flow.Denied), false},
	} {
		synctest.Test(t, func(t *testing.T) {
			socket := distinctConnections(1)
			o, _ := runNodeObserver(t, 0, &socket)
			ctx, stop := context.WithCancel(t.Context())
			go func() { _ = c.follow(ctx, o) }()
			synctest.Wait()
			if got, drained := o.NeedsPromptEvents(), len(socket) == 0; got != c.want || drained != c.want {
				t.Errorf("%s: counts as a follower: %t, and drains: %t, want %t", name, got, drained, c.want)
			}
			stop()
			if synctest.Wait(); o.NeedsPromptEvents() {
				t.Errorf("%s: still counts after it has stopped", name)
			}
		})
	}
}

func TestRemoteDenialNamesTheServiceOfADelayedConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		socket := []flow.ConntrackEvent{newConnection("10.244.2.7:4000", "10.244.1.5:80", time.Now())}
		service := netip.MustParseAddrPort("10.96.0.7:80")
		socket[0].Service = service
		o, _ := runNodeObserver(t, 0, &socket)
		o.ReceiveNotice("one", kithtest.Prefixes("10.244.1.0/24"), []byte(`{"protocol": 6, "source": "10.244.2.7:4000", "destination": "10.244.1.5:80"}`))
		time.Sleep(time.Millisecond)
		var got []flow.Record
		_ = o.Read(t.Context(), flow.Query{Filter: flow.Filter{Verdict: flow.Denied}}, func(all []flow.Record) error { got = all; return nil })
		if len(got) != 1 || got[0].Service != service {
			t.Errorf("got the records %v, want one with the Service %s", got, service)
		}
	})
}

// A query holds the Observer's lock while it filters and sorts all records, which takes seconds with the largest
// flows.memoryMiB.
func TestChangeDoesNotWaitForAQuery(t *testing.T) {
	o, _ := newNodeObserver()
	o.enqueueConntrackEvents(distinctConnections(1), 0)
	o.processBatch(t.Context(), func() {})
	drained := false
	o.readFrom(o.backlogsWith(flow.Allowed), []uint64{0}, func(*flow.Record) bool {
		o.Drain(t.Context()) // deadlocks if Drain needs the lock
		drained = true
		return true
	})
	if !drained {
		t.Error("the query has read no record")
	}
}

func TestQueryIncludesDelayedConnectionsWhileTheCompilerIsBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		socket := distinctConnections(1)
		o, _ := runNodeObserver(t, 3*maxDrainWait, &socket)
		if readRecordsAsText(t, o, flow.Query{}) == "" {
			t.Error("got no record, want that of the delayed connection")
		}
	})
}

// A pod with a widened ip_local_port_range sends some of its DNS queries from the ports that `kith why` uses.
func TestPossibleLookupHoldsUpNeitherAChangeNorOtherDelayedConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		socket := append(distinctConnections(1), newConnection("10.244.1.5:65101", "10.244.2.7:53", time.Now()))
		o, _ := runNodeObserver(t, 0, &socket)
		countStored := func() int {
			return len(o.readFrom(o.backlogsWith(flow.Allowed), []uint64{0}, func(*flow.Record) bool { return true }))
		}
		start := time.Now()
		<-o.Drain(t.Context())
		if waited, stored := time.Since(start), countStored(); waited != 0 || stored != 1 {
			t.Errorf("the change waited for %v and followed %d records, want no wait and 1 record", waited, stored)
		}
		time.Sleep(2 * batchInterval)
		if stored := countStored(); stored != 2 {
			t.Errorf("got %d records in the end, want 2", stored)
		}
	})
}
