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
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/task"
)

// fakeNode implements Links, HostSideReader and Records in memory.
type fakeNode struct {
	mu               sync.Mutex
	hostSides        map[string]cni.HostSide
	records          map[cni.Key]cni.Attachment
	forwardingOff    map[bool]bool // keyed by family: false for IPv4, true for IPv6
	sandboxGone      bool
	repairErr        error // returned by Restore, EnableIPv4Forwarding and EnableIPv6Forwarding
	restoreTimes     []time.Time
	changed          task.Signal
	operationRunning bool // a CNI operation holds the attachment's lock
	deleteOnLock     bool // simulate a DEL that finishes just before the lock is taken
	readCount        int
	forgetCount      int
}

func newFakeNode(a cni.Attachment) *fakeNode {
	w := &fakeNode{hostSides: map[string]cni.HostSide{}, records: map[cni.Key]cni.Attachment{a.Key: a}, forwardingOff: map[bool]bool{}}
	w.hostSides[a.HostInterface] = healthyHostSide(a)
	return w
}

func healthyHostSide(a cni.Attachment) cni.HostSide {
	h := cni.HostSide{Up: true, MAC: a.HostMAC, Sysctls: map[string]string{}, Routes: map[netip.Addr]bool{}, Neighbors: map[netip.Addr]cni.MAC{}}
	for _, s := range a.HostSysctls() {
		h.Sysctls[s.Path(a.HostInterface)] = s.Value
	}
	for _, addr := range a.Addresses {
		h.Routes[addr], h.Neighbors[addr] = true, a.PodMAC
	}
	return h
}

func (n *fakeNode) Read(context.Context) (map[string]cni.HostSide, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.readCount++
	return maps.Clone(n.hostSides), nil
}

func (n *fakeNode) ForgetSysctls() { n.update(func() { n.forgetCount++ }) }

func (n *fakeNode) Changed() <-chan struct{} { return n.changed.Subscribe() }

func (n *fakeNode) Restore(_ context.Context, a cni.Attachment) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.restoreTimes = append(n.restoreTimes, time.Now())
	if n.repairErr != nil {
		return n.repairErr
	}
	if _, exists := n.hostSides[a.HostInterface]; !exists {
		return cni.ErrNoInterface
	}
	n.hostSides[a.HostInterface] = healthyHostSide(a)
	return nil
}

func (n *fakeNode) SandboxExists(string) bool {
	return !withLock(n, func() bool { return n.sandboxGone })
}
func (n *fakeNode) Forwarding() (ipv4, ipv6 bool, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return !n.forwardingOff[false], !n.forwardingOff[true], nil
}
func (n *fakeNode) EnableIPv4Forwarding() error { return n.enableForwarding(false) }
func (n *fakeNode) EnableIPv6Forwarding() error { return n.enableForwarding(true) }

func (n *fakeNode) enableForwarding(ipv6 bool) error {
	return withLock(n, func() error { n.forwardingOff[ipv6] = false; return n.repairErr })
}

// withLock returns the result of calling f while holding w.mu.
func withLock[T any](w *fakeNode, f func() T) T {
	w.mu.Lock()
	defer w.mu.Unlock()
	return f()
}

func (n *fakeNode) update(f func()) { withLock(n, func() bool { f(); return true }) }

func (n *fakeNode) restoreCount() int { return withLock(n, func() int { return len(n.restoreTimes) }) }

func (n *fakeNode) Get(k cni.Key) (cni.Attachment, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	a, exists := n.records[k]
	return a, exists
}

func (n *fakeNode) List() []cni.Attachment {
	n.mu.Lock()
	defer n.mu.Unlock()
	var all []cni.Attachment
	for _, a := range n.records {
		all = append(all, a)
	}
	return all
}

func (n *fakeNode) tryLock(k cni.Key) (func(), bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.deleteOnLock {
		n.deleteOnLock = false
		delete(n.records, k)
	}
	return func() {}, !n.operationRunning
}

// setLinkDown simulates another process setting the attachment's veth down.
func (n *fakeNode) setLinkDown(a cni.Attachment) {
	n.mu.Lock()
	defer n.mu.Unlock()
	side := healthyHostSide(a)
	side.Up = false
	n.hostSides[a.HostInterface] = side
	n.changed.Notify()
}

func testAttachment() cni.Attachment {
	a := cni.NewAttachment(cni.Request{Key: cni.Key{ContainerID: "c", IfName: "eth0"}, Pod: cni.Pod{Namespace: "ns", Name: "a"}}, 1420)
	a.Addresses, a.Complete = []netip.Addr{netip.MustParseAddr("10.1.0.2")}, true
	return a
}

// advanceTime sleeps for d, and then waits until the Repairer has finished all work that is due by then.
func advanceTime(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// withRepairer runs test in a synctest bubble, with a running Repairer and a node that has one pod.
func withRepairer(t *testing.T, test func(t *testing.T, u *Repairer, w *fakeNode, a cni.Attachment)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		a := testAttachment()
		w := newFakeNode(a)
		u := New(slog.New(slog.DiscardHandler), w, w)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- u.Run(ctx, w, w.tryLock) }()
		advanceTime(time.Second)
		test(t, u, w, a)
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func TestVethIsRestoredOnChangeNotificationWithoutPolling(t *testing.T) {
	withRepairer(t, func(t *testing.T, u *Repairer, w *fakeNode, a cni.Attachment) {
		passes := func() int { return withLock(w, func() int { return w.readCount }) }
		before := passes()
		advanceTime(fullPassInterval / 2)
		if n := passes() - before; n != 0 {
			t.Errorf("got %d reads without an event, want 0", n)
		}
		w.setLinkDown(a)
		advanceTime(time.Second)
		if w.restoreCount() != 1 || withLock(w, func() bool { return !w.hostSides[a.HostInterface].Up }) {
			t.Errorf("got %d restores within a second, want 1", w.restoreCount())
		}
		if p := agentapi.ProblemTexts(u.Problems()); len(p) > 0 {
			t.Errorf("got unexpected problems %q", p)
		}
	})
}

func TestSysctlThatChangesWithoutAnEventIsRestored(t *testing.T) {
	withRepairer(t, func(t *testing.T, _ *Repairer, w *fakeNode, a cni.Attachment) {
		side := healthyHostSide(a)
		side.Sysctls[cni.Sysctl{Family: "ipv4", Name: "accept_source_route"}.Path(a.HostInterface)] = "1"
		w.update(func() { w.hostSides[a.HostInterface] = side })
		advanceTime(fullPassInterval + maxPassInterval)
		if n := w.restoreCount(); n != 1 {
			t.Errorf("got %d repairs, want 1", n)
		}
	})
}

func TestAllSysctlsAreReadOncePerIntervalAndAfterARepair(t *testing.T) {
	withRepairer(t, func(t *testing.T, u *Repairer, w *fakeNode, a cni.Attachment) {
		expect := func(when string, want int) {
			t.Helper()
			if got := withLock(w, func() int { return w.forgetCount }); got != want {
				t.Errorf("%s: got %d reads of all sysctls, want %d", when, got, want)
			}
		}
		for range 10 {
			advanceTime(fullPassInterval / 12)
			u.OperationEnded()
		}
		expect("after CNI operations", 1)
		advanceTime(fullPassInterval / 6)
		expect("one interval after the start", 2)
		w.setLinkDown(a)
		advanceTime(maxPassInterval)
		expect("after a repair", 3)
	})
}

func TestForwardingIsReEnabledOnlyForIPFamiliesThatPodsUse(t *testing.T) {
	withRepairer(t, func(t *testing.T, u *Repairer, w *fakeNode, _ cni.Attachment) {
		off := func(ipv6 bool) bool { return withLock(w, func() bool { return w.forwardingOff[ipv6] }) }
		w.update(func() { w.forwardingOff[false], w.forwardingOff[true] = true, true })
		w.changed.Notify()
		advanceTime(time.Second)
		if off(false) {
			t.Error("the node does not forward IPv4")
		}
		if !off(true) {
			t.Error("IPv6 forwarding was enabled without an IPv6 pod CIDR")
		}
		if err := u.EnsureIPv6Forwarding(kithtest.Prefixes("10.1.0.0/24", "fd00:1::/64")); err != nil {
			t.Error(err)
		}
		w.update(func() { w.forwardingOff[true] = true })
		w.changed.Notify()
		advanceTime(time.Second)
		if off(true) {
			t.Error("the node does not forward IPv6")
		}
	})
}

// TestDeletedAttachmentIsNotRestored covers a DEL that finishes between the detection of drift and its repair.
func TestDeletedAttachmentIsNotRestored(t *testing.T) {
	withRepairer(t, func(t *testing.T, u *Repairer, w *fakeNode, a cni.Attachment) {
		w.update(func() { w.deleteOnLock = true })
		w.setLinkDown(a)
		advanceTime(time.Second)
		if withLock(w, func() bool { return w.deleteOnLock }) || w.restoreCount() > 0 {
			t.Errorf("got %d restores after the DEL, want 0", w.restoreCount())
		}
	})
}

func TestRepairWaitsForRunningCNIOperation(t *testing.T) {
	withRepairer(t, func(t *testing.T, u *Repairer, w *fakeNode, a cni.Attachment) {
		w.update(func() { w.operationRunning = true })
		w.setLinkDown(a)
		advanceTime(time.Minute)
		if w.restoreCount() > 0 {
			t.Error("restored while an operation ran")
		}
		w.update(func() { w.operationRunning = false })
		u.OperationEnded()
		advanceTime(time.Second)
		if w.restoreCount() != 1 {
			t.Error("not restored after the operation")
		}
	})
}

// One change of a veth wakes both repairers, and no CNI operation ends when the PodRepairer releases the lock.
func TestRepairIsRetriedAfterAnotherRepairerHadTheLock(t *testing.T) {
	withRepairer(t, func(t *testing.T, _ *Repairer, w *fakeNode, a cni.Attachment) {
		w.update(func() { w.operationRunning = true })
		w.setLinkDown(a)
		advanceTime(time.Second)
		w.update(func() { w.operationRunning = false })
		advanceTime(maxPassInterval)
		if got := w.restoreCount(); got != 1 {
			t.Errorf("got %d restores, want 1", got)
		}
	})
}

// TestRepeatedChangesAreReportedAndRateLimited covers another process that keeps undoing the repair.
func TestRepeatedChangesAreReportedAndRateLimited(t *testing.T) {
	withRepairer(t, func(t *testing.T, u *Repairer, w *fakeNode, a cni.Attachment) {
		for range 600 {
			w.setLinkDown(a)
			advanceTime(time.Second)
		}
		if n := w.restoreCount(); n < repairsBeforeBackoff || n > 40 {
			t.Errorf("got %d restores in ten minutes, want 10 to 40", n)
		}
		if p := agentapi.ProblemTexts(u.Problems()); len(p) != 1 || !strings.Contains(p[0], "pod ns/a ("+a.HostInterface+"): another process keeps changing") {
			t.Errorf("got unexpected problems %q", p)
		}
		advanceTime(historyTTL + maxBackoff + time.Second)
		if p := agentapi.ProblemTexts(u.Problems()); len(p) > 0 {
			t.Errorf("got problems %q after historyTTL, want none", p)
		}
	})
}

// TestFailedRepairIsReportedUntilResolved checks that a failed repair is a problem until a retry succeeds or the pod is
// deleted.
func TestFailedRepairIsReportedUntilResolved(t *testing.T) {
	withRepairer(t, func(t *testing.T, u *Repairer, w *fakeNode, a cni.Attachment) {
		w.update(func() { w.repairErr = errors.New("read-only file system") })
		w.setLinkDown(a)
		advanceTime(time.Minute)
		if p := agentapi.ProblemTexts(u.Problems()); len(p) != 1 || !strings.Contains(p[0], "the interface is down, and the repair failed: read-only file system") {
			t.Errorf("got unexpected problems %q", p)
		}
		w.update(func() { w.repairErr = nil })
		advanceTime(time.Minute) // the repair is retried without an event
		if p := agentapi.ProblemTexts(u.Problems()); len(p) != 1 || !strings.Contains(p[0], "keeps changing") {
			t.Errorf("got problems %q after a successful retry, want only the contention warning", p)
		}
		w.update(func() { delete(w.records, a.Key) })
		u.OperationEnded()
		advanceTime(time.Second)
		if p := agentapi.ProblemTexts(u.Problems()); len(p) > 0 {
			t.Errorf("got problems %q for a deleted pod, want none", p)
		}
	})
}

func TestMissingVethIsReportedOnlyIfSandboxExists(t *testing.T) {
	withRepairer(t, func(t *testing.T, u *Repairer, w *fakeNode, a cni.Attachment) {
		for _, ended := range []bool{true, false} {
			w.update(func() { w.sandboxGone = ended; delete(w.hostSides, a.HostInterface) })
			w.changed.Notify()
			advanceTime(time.Second)
			p := agentapi.ProblemTexts(u.Problems())
			if reported := len(p) == 1 && strings.Contains(p[0], "removed its interface"); reported == ended {
				t.Errorf("sandbox deleted = %v: got unexpected problems %q", ended, p)
			}
		}
		w.update(func() { delete(w.records, a.Key) })
		u.OperationEnded()
		advanceTime(time.Second)
		if p := agentapi.ProblemTexts(u.Problems()); len(p) > 0 {
			t.Errorf("got problems %q for a deleted pod, want none", p)
		}
	})
}
