package repair

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/kithtest"
	"github.com/kithnet/kith/task"
)

// fakeNode implements Links, SidesReader and Records in memory.
type worn struct {
	mu       sync.Mutex
	sides    map[string]cni.HostSide
	records  map[cni.Key]cni.Attachment
	off      map[bool]bool // keyed by family: false for IPv4, true for IPv6
	ended    bool
	err      error // returned by Restore, ForwardIPv4 and ForwardIPv6
	restored []time.Time
	changed  task.Signal
	busy     bool // a CNI operation holds the attachment's lock
	ends     bool // simulate a DEL that finishes just before the lock is taken
	passes   int
}

func newWorn(a cni.Attachment) *worn {
	w := &worn{sides: map[string]cni.HostSide{}, records: map[cni.Key]cni.Attachment{a.Key: a}, off: map[bool]bool{}}
	w.sides[a.HostInterface] = sideOf(a)
	return w
}

func sideOf(a cni.Attachment) cni.HostSide {
	h := cni.HostSide{Up: true, MAC: a.HostMAC, Settings: map[string]string{}, Routes: map[netip.Addr]bool{}, Neighbours: map[netip.Addr]cni.MAC{}}
	for _, s := range a.HostSettings() {
		h.Settings[s.Path(a.HostInterface)] = s.Value
	}
	for _, addr := range a.Addresses {
		h.Routes[addr], h.Neighbours[addr] = true, a.PodMAC
	}
	return h
}

func (w *worn) Read(context.Context) (map[string]cni.HostSide, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.passes++
	return maps.Clone(w.sides), nil
}

func (w *worn) Changed() <-chan struct{} { return w.changed.Subscribe() }

func (w *worn) Restore(_ context.Context, a cni.Attachment) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.restored = append(w.restored, time.Now())
	if w.err != nil {
		return w.err
	}
	if _, there := w.sides[a.HostInterface]; !there {
		return cni.ErrNoInterface
	}
	w.sides[a.HostInterface] = sideOf(a)
	return nil
}

func (w *worn) SandboxExists(string) bool { return !of(w, func() bool { return w.ended }) }
func (w *worn) Forwarding() (ipv4, ipv6 bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return !w.off[false], !w.off[true], nil
}
func (w *worn) ForwardIPv4() error { return w.forward(false) }
func (w *worn) ForwardIPv6() error { return w.forward(true) }

func (w *worn) forward(ipv6 bool) error {
	return of(w, func() error { w.off[ipv6] = false; return w.err })
}

// withLock returns the result of calling f with w.mu held.
func of[T any](w *worn, what func() T) T {
	w.mu.Lock()
	defer w.mu.Unlock()
	return what()
}

func (w *worn) do(what func()) { of(w, func() bool { what(); return true }) }

func (w *worn) times() int { return of(w, func() int { return len(w.restored) }) }

func (w *worn) Get(k cni.Key) (cni.Attachment, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	a, there := w.records[k]
	return a, there
}

func (w *worn) List() []cni.Attachment {
	w.mu.Lock()
	defer w.mu.Unlock()
	var all []cni.Attachment
	for _, a := range w.records {
		all = append(all, a)
	}
	return all
}

func (w *worn) hold(k cni.Key) (func(), bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ends {
		w.ends = false
		delete(w.records, k)
	}
	return func() {}, !w.busy
}

// setLinkDown simulates another process setting the attachment's veth down.
func (w *worn) wear(a cni.Attachment) {
	w.mu.Lock()
	defer w.mu.Unlock()
	side := sideOf(a)
	side.Up = false
	w.sides[a.HostInterface] = side
	w.changed.Notify()
}

func wornPod() cni.Attachment {
	a := cni.NewAttachment(cni.Request{Key: cni.Key{ContainerID: "c", IfName: "eth0"}, Pod: cni.Pod{Namespace: "ns", Name: "a"}}, 1420)
	a.Addresses, a.Complete = []netip.Addr{netip.MustParseAddr("10.1.0.2")}, true
	return a
}

// advanceTime sleeps for d, and then waits until the Repairer has finished all work that is due by then.
func letPass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// withRepairer runs test in a synctest bubble, with a running Repairer and a node that has one pod.
func keepingUp(t *testing.T, test func(t *testing.T, u *Repairer, w *worn, a cni.Attachment)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		a := wornPod()
		w := newWorn(a)
		u := New(slog.New(slog.DiscardHandler), w, w)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- u.Run(ctx, w, w.hold) }()
		letPass(time.Second)
		test(t, u, w, a)
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func TestRepairPutsRight(t *testing.T) {
	keepingUp(t, func(t *testing.T, u *Repairer, w *worn, a cni.Attachment) {
		passes := func() int { return of(w, func() int { return w.passes }) }
		before := passes()
		letPass(time.Hour)
		if n := passes() - before; n != 0 {
			t.Errorf("%d readings without an event", n)
		}
		w.wear(a)
		letPass(time.Second)
		if w.times() != 1 || of(w, func() bool { return !w.sides[a.HostInterface].Up }) {
			t.Errorf("put right %d times within a second", w.times())
		}
		if p := u.Problems(); len(p) > 0 {
			t.Errorf("problems: %q", p)
		}
	})
}

func TestRepairForwards(t *testing.T) {
	keepingUp(t, func(t *testing.T, u *Repairer, w *worn, _ cni.Attachment) {
		off := func(ipv6 bool) bool { return of(w, func() bool { return w.off[ipv6] }) }
		w.do(func() { w.off[false], w.off[true] = true, true })
		w.changed.Notify()
		letPass(time.Second)
		if off(false) {
			t.Error("the node does not forward IPv4")
		}
		if !off(true) {
			t.Error("the node forwards IPv6, which no pod has")
		}
		if err := u.Forward(kithtest.Prefixes("10.1.0.0/24", "fd00:1::/64")); err != nil {
			t.Error(err)
		}
		w.do(func() { w.off[true] = true })
		w.changed.Notify()
		letPass(time.Second)
		if off(true) {
			t.Error("the node does not forward IPv6")
		}
	})
}

// TestDeletedAttachmentIsNotRestored covers a DEL that finishes between the detection of damage and its repair.
func TestRepairRevivesNobody(t *testing.T) {
	keepingUp(t, func(t *testing.T, u *Repairer, w *worn, a cni.Attachment) {
		w.do(func() { w.ends = true })
		w.wear(a)
		letPass(time.Second)
		if of(w, func() bool { return w.ends }) || w.times() > 0 {
			t.Errorf("restored after its DEL %d times", w.times())
		}
	})
}

func TestRepairWaitsForOperations(t *testing.T) {
	keepingUp(t, func(t *testing.T, u *Repairer, w *worn, a cni.Attachment) {
		w.do(func() { w.busy = true })
		w.wear(a)
		letPass(time.Minute)
		if w.times() > 0 {
			t.Error("restored while an operation ran")
		}
		w.do(func() { w.busy = false })
		u.Ended()
		letPass(time.Second)
		if w.times() != 1 {
			t.Error("not restored after the operation")
		}
	})
}

// TestRepeatedChangesAreReportedAndRateLimited covers another process that keeps undoing the repair.
func TestRepairDoesNotFight(t *testing.T) {
	keepingUp(t, func(t *testing.T, u *Repairer, w *worn, a cni.Attachment) {
		for range 600 {
			w.wear(a)
			letPass(time.Second)
		}
		if n := w.times(); n < often || n > 40 {
			t.Errorf("put right %d times in ten minutes", n)
		}
		if p := u.Problems(); len(p) != 1 || !strings.Contains(p[0], "pod ns/a ("+a.HostInterface+"): another process keeps changing") {
			t.Errorf("problems: %q", p)
		}
		letPass(rememberedFor + longestRest + time.Second)
		if p := u.Problems(); len(p) > 0 {
			t.Errorf("problems long after: %q", p)
		}
	})
}

// TestFailedRepairIsReportedUntilResolved checks that a failed repair is a problem until a retry succeeds or the pod is
// deleted.
func TestRepairSaysWhatItCannot(t *testing.T) {
	keepingUp(t, func(t *testing.T, u *Repairer, w *worn, a cni.Attachment) {
		w.do(func() { w.err = errors.New("read-only file system") })
		w.wear(a)
		letPass(time.Minute)
		if p := u.Problems(); len(p) != 1 || !strings.Contains(p[0], "the interface is down, and the repair failed: read-only file system") {
			t.Errorf("problems: %q", p)
		}
		w.do(func() { w.err = nil })
		letPass(time.Minute) // the repair is retried without an event
		if p := u.Problems(); len(p) != 1 || !strings.Contains(p[0], "keeps changing") {
			t.Errorf("problems after: %q", p)
		}
		w.do(func() { delete(w.records, a.Key) })
		u.Ended()
		letPass(time.Second)
		if p := u.Problems(); len(p) > 0 {
			t.Errorf("problems of a pod that is gone: %q", p)
		}
	})
}

func TestRepairMissesAnInterface(t *testing.T) {
	keepingUp(t, func(t *testing.T, u *Repairer, w *worn, a cni.Attachment) {
		for _, ended := range []bool{true, false} {
			w.do(func() { w.ended = ended; delete(w.sides, a.HostInterface) })
			w.changed.Notify()
			letPass(time.Second)
			p := u.Problems()
			if said := len(p) == 1 && strings.Contains(p[0], "removed its interface"); said == ended {
				t.Errorf("sandbox ended %v: problems: %q", ended, p)
			}
		}
		w.do(func() { delete(w.records, a.Key) })
		u.Ended()
		letPass(time.Second)
		if p := u.Problems(); len(p) > 0 {
			t.Errorf("problems of a pod that is gone: %q", p)
		}
	})
}
