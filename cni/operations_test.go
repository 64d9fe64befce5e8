package cni

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/containernetworking/cni/pkg/types"
	"github.com/google/go-cmp/cmp"
)

// fakeNode implements Deps in memory. It records calls, and can make them fail.
type fakeNode struct {
	records       map[Key]Attachment
	hostVeths     map[string]bool
	conntrackIPs  map[netip.Addr]bool // IPs that have conntrack entries
	unblockedPods map[Key]bool
	sandboxes     map[string]bool
	calls         []string
	// 1-based positions in calls at which to return errInjected
	failCallNumbers            map[int]bool
	errorsByCall               map[string]error
	readyErr                   error
	exhausted                  bool
	reusedIPWithStaleConntrack bool // set if an IP was allocated while it still had a previous pod's conntrack entries
}

var errInjected = errors.New("injected")

func newFakeNode() *fakeNode {
	return &fakeNode{
		records:         map[Key]Attachment{},
		hostVeths:       map[string]bool{},
		conntrackIPs:    map[netip.Addr]bool{},
		unblockedPods:   map[Key]bool{},
		sandboxes:       map[string]bool{"/run/netns/a": true},
		failCallNumbers: map[int]bool{},
		errorsByCall:    map[string]error{},
	}
}

func (n *fakeNode) deps() Deps {
	return Deps{
		IPAM: n, Records: n, Links: fakeLinks{n}, Gate: fakeGate{n}, Conntrack: fakeConnections{n},
		CheckReady: func(context.Context) error { return n.readyErr },
		MTU:        func() int { return 1420 },
	}
}

// recordCall logs a call and returns the error injected for it, if any.
func (n *fakeNode) recordCall(what string) error {
	n.calls = append(n.calls, what)
	if n.failCallNumbers[len(n.calls)] {
		return errInjected
	}
	return n.errorsByCall[what]
}

func (n *fakeNode) Allocate(a Attachment) (Attachment, error) {
	if err := n.recordCall("allocate"); err != nil {
		return Attachment{}, err
	}
	a.Addresses = []netip.Addr{netip.AddrFrom4([4]byte{10, 1, 0, byte(2 + len(n.records))}), netip.AddrFrom16([16]byte{0: 0xfd, 15: byte(2 + len(n.records))})}
	n.records[a.Key] = a
	for _, addr := range a.Addresses {
		n.reusedIPWithStaleConntrack = n.reusedIPWithStaleConntrack || n.conntrackIPs[addr]
		n.conntrackIPs[addr] = true
	}
	return a, nil
}

func (n *fakeNode) Release(k Key) error {
	if err := n.recordCall("release"); err != nil {
		return err
	}
	delete(n.records, k)
	return nil
}

func (n *fakeNode) Available() error {
	if n.exhausted {
		return fmt.Errorf("10.1.0.0/28: %w", ErrExhausted)
	}
	return nil
}

func (n *fakeNode) Get(k Key) (Attachment, bool) {
	a, ok := n.records[k]
	return a, ok
}

func (n *fakeNode) List() []Attachment {
	var all []Attachment
	for _, a := range n.records {
		all = append(all, a)
	}
	slices.SortFunc(all, func(a, b Attachment) int { return strings.Compare(a.Key.String(), b.Key.String()) })
	return all
}

func (n *fakeNode) Commit(k Key) error {
	if err := n.recordCall("commit"); err != nil {
		return err
	}
	a := n.records[k]
	a.Complete = true
	n.records[k] = a
	return nil
}

type fakeLinks struct{ node *fakeNode }

func (l fakeLinks) Create(_ context.Context, a Attachment, open func() error) error {
	// Like the real Create, leave the veth pair behind on failure.
	l.node.hostVeths[a.HostInterface] = true
	if err := l.node.recordCall("create"); err != nil {
		return err
	}
	if err := open(); err != nil {
		return err
	}
	return l.node.recordCall("address")
}

func (l fakeLinks) Check(context.Context, Attachment) error { return l.node.recordCall("check link") }

func (l fakeLinks) Delete(_ context.Context, name string) error {
	if err := l.node.recordCall("delete"); err != nil {
		return err
	}
	delete(l.node.hostVeths, name)
	return nil
}

func (l fakeLinks) List(context.Context) ([]string, error) {
	var names []string
	for name := range l.node.hostVeths {
		names = append(names, name)
	}
	slices.Sort(names)
	return names, l.node.recordCall("list links")
}

func (l fakeLinks) SandboxExists(netns string) bool { return l.node.sandboxes[netns] }

type fakeConnections struct{ node *fakeNode }

func (c fakeConnections) DeleteConnections(_ context.Context, addresses []netip.Addr) error {
	if len(c.node.hostVeths) > 0 && len(c.node.records) == 1 {
		return errors.New("conntrack entries deleted before the veth")
	}
	if err := c.node.recordCall("end connections"); err != nil {
		return err
	}
	for _, a := range addresses {
		delete(c.node.conntrackIPs, a)
	}
	return nil
}

// fakeGate implements Gate by tracking which attachments have their traffic unblocked.
type fakeGate struct{ node *fakeNode }

func (g fakeGate) Prepare(ctx context.Context, _ Pod) func(Attachment) error {
	return func(a Attachment) error {
		g.node.unblockedPods[a.Key] = true
		return errors.Join(g.node.recordCall("open"), ctx.Err())
	}
}

func (g fakeGate) Close(ctx context.Context, a Attachment) error {
	if err := errors.Join(g.node.recordCall("close"), ctx.Err()); err != nil {
		return err
	}
	delete(g.node.unblockedPods, a.Key)
	return nil
}

func (g fakeGate) Check(context.Context, Attachment) error { return g.node.recordCall("check gate") }

func (n *fakeNode) expectEmpty(t *testing.T) {
	t.Helper()
	if len(n.records)+len(n.hostVeths)+len(n.unblockedPods)+len(n.conntrackIPs) > 0 {
		t.Errorf("got records %v, links %v, open gates %v and conntrack entries for %v, want none", n.records, n.hostVeths, n.unblockedPods, n.conntrackIPs)
	}
	if n.reusedIPWithStaleConntrack {
		t.Error("an IP was reallocated before its conntrack entries were deleted")
	}
}

func addRequest(container string) Request {
	return Request{
		Command: CommandAdd, Key: Key{ContainerID: container, IfName: "eth0"}, Netns: "/run/netns/" + container,
		Pod: Pod{Namespace: "ns", Name: container}, Config: NetConf{CNIVersion: "1.1.0", Name: "kith"},
	}
}

func TestAddPerformsStepsInOrder(t *testing.T) {
	w := newFakeNode()
	d := w.deps()
	d.OnStep = func(s Step) { w.calls = append(w.calls, "passed "+string(s)) }
	if _, err := Add(t.Context(), d, addRequest("a")); err != nil {
		t.Fatal(err)
	}
	want := []string{"allocate", "passed allocate", "create", "passed link", "open", "passed policy", "address", "passed sandbox", "commit", "passed commit"}
	if diff := cmp.Diff(want, w.calls); diff != "" {
		t.Error(diff)
	}
}

func TestAddFailsWithTryAgainWhenNotReady(t *testing.T) {
	w := newFakeNode()
	w.readyErr = types.NewError(types.ErrLimitedConnectivity, "mesh down", "")
	_, err := Add(t.Context(), w.deps(), addRequest("a"))
	expectError(t, err, types.ErrTryAgainLater, "mesh down")
	if w.calls != nil {
		t.Errorf("got calls %v, want none", w.calls)
	}
}

func TestFailedAddRollsBack(t *testing.T) {
	for n := 1; ; n++ {
		w := newFakeNode()
		w.failCallNumbers[n] = true
		_, err := Add(t.Context(), w.deps(), addRequest("a"))
		if err == nil {
			if n != 6 {
				t.Errorf("Add made %d calls, want 5", n-1)
			}
			return
		}
		if !errors.Is(err, errInjected) {
			t.Errorf("with call %d failing: got %v, want the injected error", n, err)
		}
		w.expectEmpty(t)
	}
}

// TestFailedRollbackIsCompletedByLaterOperation checks that the record is kept if the rollback of a failed Add also
// fails, so that DEL, GC or a second ADD can clean up.
func TestFailedRollbackIsCompletedByLaterOperation(t *testing.T) {
	finish := map[string]func(Deps, Request) error{
		"DEL": func(d Deps, r Request) error { return Del(context.Background(), d, r.Key) },
		"GC":  func(d Deps, r Request) error { return GC(context.Background(), d, gcRequestKeepingNothing()) },
		"ADD and DEL": func(d Deps, r Request) error {
			if _, err := Add(context.Background(), d, r); err != nil {
				return err
			}
			return Del(context.Background(), d, r.Key)
		},
	}
	for name, do := range finish {
		for n := 1; n <= 5; n++ {
			for m := n + 1; m <= n+4; m++ {
				t.Run(fmt.Sprintf("%s after calls %d and %d failed", name, n, m), func(t *testing.T) {
					w := newFakeNode()
					w.failCallNumbers[n], w.failCallNumbers[m] = true, true
					if _, err := Add(t.Context(), w.deps(), addRequest("a")); err == nil {
						t.Fatal("Add succeeded")
					}
					if len(w.hostVeths)+len(w.unblockedPods) > 0 && len(w.records) == 0 {
						t.Error("the record was deleted before the veth and the gate")
					}
					w.failCallNumbers = nil
					if err := do(w.deps(), addRequest("a")); err != nil {
						t.Fatal(err)
					}
					w.expectEmpty(t)
				})
			}
		}
	}
}

func TestCanceledAddRollsBack(t *testing.T) {
	w := newFakeNode()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := Add(ctx, w.deps(), addRequest("a"))
	if got := ToError(err); got == nil || got.Code != types.ErrTryAgainLater {
		t.Errorf("got error %v, want code 11", err)
	}
	w.expectEmpty(t)
}

func TestSecondAddFailsAndKeepsAttachment(t *testing.T) {
	w := newFakeNode()
	if _, err := Add(t.Context(), w.deps(), addRequest("a")); err != nil {
		t.Fatal(err)
	}
	before := w.List()
	if _, err := Add(t.Context(), w.deps(), addRequest("a")); err == nil {
		t.Error("the second Add succeeded")
	}
	if diff := cmp.Diff(before, w.List(), cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); diff != "" || !w.unblockedPods[addRequest("a").Key] {
		t.Errorf("the second Add changed the first: %s", diff)
	}
}

func TestAddCleansUpUnfinishedAttachment(t *testing.T) {
	w := newFakeNode()
	a := NewAttachment(addRequest("a"), 1420)
	w.records[a.Key], w.hostVeths[a.HostInterface] = a, true
	if _, err := Add(t.Context(), w.deps(), addRequest("a")); err != nil {
		t.Fatal(err)
	}
	want := []string{"close", "delete", "release", "allocate", "create", "open", "address", "commit"}
	if diff := cmp.Diff(want, w.calls); diff != "" {
		t.Error(diff)
	}
}

// TestDelDeletesConntrackEntriesBeforeFreeingIPs checks that Del deletes conntrack entries after the veth and before it
// releases the IPs.
func TestDelDeletesConntrackEntriesBeforeFreeingIPs(t *testing.T) {
	w := newFakeNode()
	if _, err := Add(t.Context(), w.deps(), addRequest("a")); err != nil {
		t.Fatal(err)
	}
	w.calls = nil
	if err := Del(t.Context(), w.deps(), addRequest("a").Key); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]string{"close", "delete", "end connections", "release"}, w.calls); diff != "" {
		t.Error(diff)
	}
	w.expectEmpty(t)
}

func TestDelIsIdempotent(t *testing.T) {
	w := newFakeNode()
	if _, err := Add(t.Context(), w.deps(), addRequest("a")); err != nil {
		t.Fatal(err)
	}
	for range 3 {
		if err := Del(t.Context(), w.deps(), addRequest("a").Key); err != nil {
			t.Fatal(err)
		}
		w.expectEmpty(t)
	}
}

func TestFailedDelCanBeRetried(t *testing.T) {
	for n := 1; n <= 4; n++ {
		w := newFakeNode()
		if _, err := Add(t.Context(), w.deps(), addRequest("a")); err != nil {
			t.Fatal(err)
		}
		w.calls, w.failCallNumbers[n] = nil, true
		if err := Del(t.Context(), w.deps(), addRequest("a").Key); !errors.Is(err, errInjected) {
			t.Errorf("with call %d failing: got %v, want the injected error", n, err)
		}
		if len(w.records) != 1 {
			t.Errorf("with call %d failing: the IP was released", n)
		}
		w.failCallNumbers = nil
		if err := Del(t.Context(), w.deps(), addRequest("a").Key); err != nil {
			t.Fatal(err)
		}
		w.expectEmpty(t)
	}
}

func TestDelRemovesVethThatHasNoRecord(t *testing.T) {
	w := newFakeNode()
	w.hostVeths[addRequest("a").HostInterface()] = true
	if err := Del(t.Context(), w.deps(), addRequest("a").Key); err != nil {
		t.Fatal(err)
	}
	w.expectEmpty(t)
}

func nodeWithThreePodsAndStrayVeth(t *testing.T) *fakeNode {
	t.Helper()
	w := newFakeNode()
	for _, id := range []string{"a", "b", "c"} {
		if _, err := Add(t.Context(), w.deps(), addRequest(id)); err != nil {
			t.Fatal(err)
		}
	}
	w.hostVeths["kith-0123456789"] = true
	w.calls = nil
	return w
}

func gcRequestKeepingNothing() Request {
	return Request{Command: CommandGC, Config: NetConf{Name: "kith", ValidAttachments: []Key{{ContainerID: "unknown", IfName: "eth0"}}}}
}

func TestGCThatListsNothingKeepsRunningSandboxes(t *testing.T) {
	w := nodeWithThreePodsAndStrayVeth(t) // only the sandbox of a exists
	if err := GC(t.Context(), w.deps(), Request{Command: CommandGC, Config: NetConf{Name: "kith"}}); err != nil {
		t.Fatal(err)
	}
	a := addRequest("a").Key
	if len(w.records) != 1 || len(w.hostVeths) != 1 || !w.hostVeths[a.HostInterface()] || !w.unblockedPods[a] {
		t.Errorf("got records %v, links %v and open gates %v, want only those of the running sandbox", w.records, w.hostVeths, w.unblockedPods)
	}
}

func TestAddWithoutPortMappingsChecksHostPortsOfPodSpec(t *testing.T) {
	w := newFakeNode()
	d := w.deps()
	d.ReservedPorts = ReservedPorts{{Protocol: "udp", Port: 51820, ConfigKey: "wireguard.port"}}
	d.HostPorts = func(_ context.Context, p Pod) ([]HostPort, error) {
		if p.Name == "unlisted" {
			return nil, context.DeadlineExceeded
		}
		return []HostPort{{Protocol: p.Name, Port: 51820}}, nil
	}
	_, err := Add(t.Context(), d, addRequest("udp"))
	expectError(t, err, types.ErrInvalidNetworkConfig, "hostPort 51820/UDP is used by Kith")
	if _, err := Add(t.Context(), d, addRequest("unlisted")); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a pod whose spec is unknown: got %v, want a timeout", err)
	}
	w.expectEmpty(t)
	if _, err := Add(t.Context(), d, addRequest("tcp")); err != nil {
		t.Errorf("a port that is not reserved: %v", err)
	}
}

func TestGCKeepsAttachmentsOfOtherNetworks(t *testing.T) {
	w := nodeWithThreePodsAndStrayVeth(t)
	r := gcRequestKeepingNothing()
	r.Config.Name = "other"
	if err := GC(t.Context(), w.deps(), r); err != nil {
		t.Fatal(err)
	}
	if len(w.records) != 3 || len(w.hostVeths) != 3 || len(w.unblockedPods) != 3 {
		t.Errorf("got unexpected records %v, links %v or open gates %v", w.records, w.hostVeths, w.unblockedPods)
	}
}

func TestGCKeepsOnlyValidAttachments(t *testing.T) {
	w := nodeWithThreePodsAndStrayVeth(t)
	r := Request{Command: CommandGC, Config: NetConf{Name: "kith", ValidAttachments: []Key{addRequest("b").Key, {ContainerID: "x", IfName: "eth0"}}}}
	if err := GC(t.Context(), w.deps(), r); err != nil {
		t.Fatal(err)
	}
	b := addRequest("b").Key
	if len(w.records) != 1 || len(w.hostVeths) != 1 || !w.hostVeths[b.HostInterface()] || !w.unblockedPods[b] {
		t.Errorf("got unexpected records %v, links %v or open gates %v", w.records, w.hostVeths, w.unblockedPods)
	}
}

func TestGCContinuesAfterErrors(t *testing.T) {
	for n := 1; n <= 11; n++ {
		w := nodeWithThreePodsAndStrayVeth(t)
		w.failCallNumbers[n] = true
		err := GC(t.Context(), w.deps(), gcRequestKeepingNothing())
		if !errors.Is(err, errInjected) {
			t.Errorf("with call %d failing: got %v, want the injected error", n, err)
		}
		if len(w.records) > 1 {
			t.Errorf("with call %d failing: got %d records, want at most 1", n, len(w.records))
		}
		w.failCallNumbers = nil
		if err := GC(t.Context(), w.deps(), gcRequestKeepingNothing()); err != nil {
			t.Fatal(err)
		}
		w.expectEmpty(t)
	}
}

func TestStatusCodeReflectsAgentReadiness(t *testing.T) {
	tests := map[string]struct {
		change   func(*fakeNode)
		wantCode uint
	}{
		"ready":     {func(*fakeNode) {}, 0},
		"not ready": {func(w *fakeNode) { w.readyErr = errInjected }, 50},
		// STATUS must succeed when IPs are exhausted, or Kubernetes would evict all pods of the node.
		"full":     {func(w *fakeNode) { w.exhausted = true }, 0},
		"degraded": {func(w *fakeNode) { w.readyErr = types.NewError(types.ErrLimitedConnectivity, "mesh down", "") }, 51},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			w := newFakeNode()
			tt.change(w)
			got := ToError(Status(t.Context(), w.deps()))
			if got == nil && tt.wantCode != 0 || got != nil && got.Code != tt.wantCode {
				t.Errorf("got %v, want code %d", got, tt.wantCode)
			}
		})
	}
}

func TestReconcileReleasesOnlyAttachmentsWithoutVethAndSandbox(t *testing.T) {
	w := newFakeNode()
	linked, sandboxed, dead := NewAttachment(addRequest("linked"), 1), NewAttachment(addRequest("a"), 1), NewAttachment(addRequest("dead"), 1)
	for _, a := range []Attachment{linked, sandboxed, dead} {
		w.records[a.Key] = a
	}
	w.hostVeths[linked.HostInterface], w.hostVeths["kith-0123456789"] = true, true
	got, err := Reconcile(t.Context(), w.deps())
	if err != nil {
		t.Fatal(err)
	}
	want := Orphans{ReleasedAttachments: []Attachment{dead}, UnknownVeths: []string{"kith-0123456789"}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	if len(w.records) != 2 || len(w.hostVeths) != 2 {
		t.Errorf("got records %v and links %v, want two of each", w.records, w.hostVeths)
	}
}
