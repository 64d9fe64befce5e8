package capture

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestReadsAreSpacedAndStopWhenIdle checks that a busy socket is read batchDelay after the previous batch was
// processed, and that the reader then waits for the next event instead of polling.
func TestReadsAreSpacedAndStopWhenIdle(t *testing.T) {
	w, peer := newPairedWaiter(t)
	s := &eventSocket{fd: w.socket, waiter: w, subscribedGroups: allGroups, buffer: make([]byte, maxMessageBytes)}
	header := make([]byte, unix.NLMSG_HDRLEN)
	binary.NativeEndian.PutUint16(header[4:], msgConntrackNew)
	message := slices.Concat(header, []byte{unix.AF_INET, 0, 0, 0}, marshalAttrs(
		tupleAttr(attrTupleOrig, "10.0.0.9:4000", "10.0.0.5:443"), tupleAttr(attrTupleReply, "10.0.0.5:443", "10.0.0.9:4000"),
	))
	send := func(n int) {
		for range n {
			_, _ = unix.Write(peer, message)
		}
	}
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
