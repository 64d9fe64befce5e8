package capture

import (
	"encoding/binary"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// eventSender returns a function that writes n events of new connections to a socket.
func eventSender(peer int) func(n int) {
	header := make([]byte, unix.NLMSG_HDRLEN)
	binary.NativeEndian.PutUint16(header[4:], msgConntrackNew)
	message := slices.Concat(header, []byte{unix.AF_INET, 0, 0, 0}, marshalAttrs(
		tupleAttr(attrTupleOrig, "10.0.0.9:4000", "10.0.0.5:443"), tupleAttr(attrTupleReply, "10.0.0.5:443", "10.0.0.9:4000"),
	))
	return func(n int) {
		for range n {
			_, _ = unix.Write(peer, message)
		}
	}
}

// TestReadsAreSpacedAndStopWhenIdle checks that a busy socket is read batchDelay after the previous batch was
// processed, and that the reader then waits for the next event instead of polling.
func TestReadsAreSpacedAndStopWhenIdle(t *testing.T) {
	w, peer := newPairedWaiter(t)
	s := &eventSocket{fd: w.socket, waiter: w, subscribedGroups: allGroups, buffer: make([]byte, maxMessageBytes)}
	send := eventSender(peer)
	var previous time.Time
	expect := func(step string, want int) {
		t.Helper()
		all, missed, err := s.readBatch(t.Context(), allGroups, nil)
		if len(all) != want || missed > 0 || err != nil {
			t.Fatalf("%s: got %d events, %d gaps and error %v, want %d events", step, len(all), missed, err, want)
		}
		if want == 0 {
			return
		}
		if gap := all[0].At.Sub(previous); gap < batchDelay {
			t.Errorf("%s: read %v after the previous batch, want at least %v", step, gap, batchDelay)
		}
		previous = all[0].At
	}
	send(1)
	expect("the first event", 1)
	send(3)
	expect("events that follow at once", 3)
	send(2)
	time.Sleep(batchDelay / 2) // the caller processes the batch
	previous = time.Now()
	expect("a busy socket", 2)
	expect("the end of the traffic", 0)
	time.AfterFunc(3*batchDelay, func() { send(1) })
	expect("an event after an idle period", 1)
}

func TestReadsAreDelayedOnlyAtALowRateAndWithALargeBuffer(t *testing.T) {
	for name, c := range map[string]struct {
		events         int
		hasLargeBuffer bool
		want           bool
	}{
		"a low rate":     {maxQuietEvents, true, true},
		"a high rate":    {maxQuietEvents + 1, true, false},
		"a small buffer": {maxQuietEvents, false, false},
	} {
		w, peer := newPairedWaiter(t)
		s := &eventSocket{fd: w.socket, waiter: w, subscribedGroups: allGroups, buffer: make([]byte, maxMessageBytes), hasLargeBuffer: c.hasLargeBuffer}
		s.delay = func(w *socketWaiter, _ time.Duration) bool { return w.setTimer(0) == nil }
		for i, n := range []int{c.events, 1} {
			eventSender(peer)(n)
			all, _, err := s.readBatch(t.Context(), allGroups, nil)
			if err != nil || len(all) != n {
				t.Fatalf("%s: got %d events and the error %v, want %d events", name, len(all), err, n)
			}
			if want := c.want && i > 0; all[0].Delayed != want {
				t.Errorf("%s: read %d is delayed: %t, want %t", name, i, all[0].Delayed, want)
			}
		}
	}
}

// The handler of a read blocks for as long as a query of flows holds the recorder's lock, and a pod's start takes several
// changes in sequence.
func TestWaitsForABlockedHandlerDoNotAddUp(t *testing.T) {
	w, _ := newPairedWaiter(t)
	synctest.Test(t, func(t *testing.T) {
		const maxWait = 100 * time.Millisecond
		r := &ConnectionReader{MayDelay: func() bool { return true }}
		for read := range 2 {
			r.delay(w, time.Second)
			start := time.Now()
			for range 10 {
				r.Drain(t.Context(), maxWait)
			}
			if waited := time.Since(start); waited != maxWait {
				t.Errorf("read %d: ten calls waited for %v, want %v", read, waited, maxWait)
			}
			if r.Drain(t.Context(), 5*maxWait); time.Since(start) != 5*maxWait {
				t.Errorf("read %d: a call with a longer limit returned after %v, want %v", read, time.Since(start), 5*maxWait)
			}
			r.endDelay()
		}
	})
}
