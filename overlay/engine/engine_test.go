package engine

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

// fakeInputs is the shared state behind the fakes of the Engine's dependencies.
type fakeInputs struct {
	mu                                          sync.Mutex
	nodes                                       []overlay.Node
	members                                     []overlay.Member
	plans                                       []string
	seeds                                       map[string][]netip.AddrPort
	removedMembers                              []string
	mtus                                        map[string]int
	stalledPeers                                []string
	deviceState                                 overlay.Mesh
	nodesChanged, membersChanged, deviceChanged chan struct{}
	claimsChanged                               chan struct{}
	lanesErr                                    error // returned by fakeLanes.Step
	applyErr                                    error // returned by fakeDevice.Apply
}

func newFakeInputs() *fakeInputs {
	return &fakeInputs{nodesChanged: make(chan struct{}, 1), membersChanged: make(chan struct{}, 1), deviceChanged: make(chan struct{}, 1)}
}

type (
	fakeNodes   struct{ *fakeInputs }
	fakeMembers struct{ *fakeInputs }
	fakeClaims  struct{ *fakeInputs }
	fakeDevice  struct{ *fakeInputs }
	fakeLanes   struct{ *fakeInputs }
	fakePaths   struct{ *fakeInputs }
)

func (f fakeNodes) List() []overlay.Node {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.nodes)
}
func (f fakeNodes) Changed() <-chan struct{} { return f.nodesChanged }
func (f fakeMembers) Members() []overlay.Member {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.members)
}
func (f fakeMembers) Changed() <-chan struct{} { return f.membersChanged }
func (f fakeMembers) SetSeeds(seeds map[string][]netip.AddrPort) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.seeds = seeds
}
func (f fakeMembers) Forget(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.removedMembers = append(f.removedMembers, name)
}
func (f fakeClaims) Changed() <-chan struct{} { return f.claimsChanged }

// SetNodes returns a claim (key advertisement) for every node, with keys derived from the digit in the node's name.
func (f fakeClaims) SetNodes(nodes []overlay.Node) (out []claim.Claim) {
	for _, n := range nodes {
		out = append(out, claim.Claim{Node: n.Name, Keys: [claim.Lanes]claim.Key{{n.Name[1] - '0'}, {n.Name[1] - '0' + 10}}})
	}
	return out
}
func (f fakeDevice) Changed() <-chan struct{}                   { return f.deviceChanged }
func (f fakeDevice) Read(context.Context) (overlay.Mesh, error) { return f.deviceState, nil }
func (f fakePaths) MTUs() map[string]int                        { return f.mtus }
func (f fakePaths) Changed() <-chan struct{}                    { return nil }
func (f fakePaths) PeersToRecreate() []string                   { return f.stalledPeers }
func (f fakeDevice) Apply(_ context.Context, p overlay.Plan) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.plans = append(f.plans, p.String())
	return f.applyErr
}

var (
	testKeys  = [claim.Lanes]claim.Key{{1}, {11}}
	testNodes = []overlay.Node{
		{Name: "n1", PodCIDRs: kithtest.Prefixes("10.244.1.0/24", "fd00:1::/64"), InternalIPs: kithtest.Addrs("192.0.2.1"), Addresses: kithtest.Addrs("192.0.2.1")},
		{Name: "n2", PodCIDRs: kithtest.Prefixes("10.244.2.0/24"), InternalIPs: kithtest.Addrs("192.0.2.2"), Addresses: kithtest.Addrs("192.0.2.2")},
	}
)

func (f fakeLanes) Step(context.Context, Observation) ([claim.Lanes]claim.Key, map[string]overlay.Path, error) {
	return testKeys, nil, f.lanesErr
}
func (fakeLanes) Changed() <-chan struct{} { return nil }

func newTestEngine(f *fakeInputs) *Engine {
	return &Engine{
		Log: slog.New(slog.DiscardHandler), GossipPort: 7946,
		Local: overlay.Local{Name: "n1", Keys: testKeys, Devices: [claim.Lanes]string{"kith0", "kith1"}, ListenPort: 51820, UnderlayMTU: 1500},
		Nodes: fakeNodes{f}, Members: fakeMembers{f}, Claims: fakeClaims{f}, Device: fakeDevice{f}, Paths: fakePaths{f}, Lanes: fakeLanes{f},
		AwaitGuardRules: func(context.Context) {}, OnReconciled: func() {},
	}
}

// TestDeviceEventTriggersReconcile checks that an external change to a device is reverted without polling.
func TestDeviceEventTriggersReconcile(t *testing.T) {
	f := newFakeInputs()
	f.nodes = testNodes
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	done := make(chan error)
	m := newTestEngine(f)
	go func() { done <- m.Run(ctx) }()
	for wait := 1; wait <= 2; wait++ {
		for {
			f.mu.Lock()
			n := len(f.plans)
			f.mu.Unlock()
			if n >= wait {
				break
			}
			if ctx.Err() != nil {
				t.Fatalf("%d plans applied, want %d", n, wait)
			}
			time.Sleep(time.Millisecond)
		}
		f.deviceChanged <- struct{}{}
	}
	if !m.State().Up {
		t.Errorf("got state %+v, want Up", m.State())
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// TestMeshIsUntouchedWithoutLocalNode checks that no plan is applied while the local Node object is missing.
func TestMeshIsUntouchedWithoutLocalNode(t *testing.T) {
	f := newFakeInputs()
	f.nodes = testNodes[1:]
	m := newTestEngine(f)
	if err := m.reconcile(t.Context()); err != nil || len(f.plans) != 0 || m.State().Up {
		t.Errorf("got error %v, plans %v, up %v; want no error, no plans, not up", err, f.plans, m.State().Up)
	}
}

// TestReconcileSeedsGossipAndRemovesDeadMembersWithoutNode checks that gossip is seeded with the other Nodes'
// addresses, and that dead members without a Node are removed.
func TestReconcileSeedsGossipAndRemovesDeadMembersWithoutNode(t *testing.T) {
	f := newFakeInputs()
	f.nodes = slices.Clone(testNodes)
	for range 1000 { // only the first eight addresses become seeds
		f.nodes[1].InternalIPs = append(kithtest.Addrs("192.0.2.2"), f.nodes[1].InternalIPs...)
	}
	f.members = []overlay.Member{{Name: "n1", Alive: true}, {Name: "n2"}, {Name: "n3"}, {Name: "n4", Alive: true}}
	if err := newTestEngine(f).reconcile(t.Context()); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(slices.Repeat([]string{"192.0.2.2:7946"}, 8), toStrings(f.seeds["n2"])); diff != "" || len(f.seeds) != 1 {
		t.Errorf("seeds (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff([]string{"n3"}, f.removedMembers); diff != "" {
		t.Errorf("forgotten (-want +got):\n%s", diff)
	}
}

// TestGossipSeedsPreferAdvertisedAddress checks that gossip tries the address that a node's agent advertises before the
// address in the Node's status.
func TestGossipSeedsPreferAdvertisedAddress(t *testing.T) {
	f := newFakeInputs()
	f.nodes = slices.Clone(testNodes)
	f.nodes[1].EndpointIPs = kithtest.Addrs("10.50.0.2")
	if err := newTestEngine(f).reconcile(t.Context()); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]string{"10.50.0.2:7946", "192.0.2.2:7946"}, toStrings(f.seeds["n2"])); diff != "" {
		t.Errorf("seeds (-want +got):\n%s", diff)
	}
}

// TestDeadGossipMemberKeepsItsWireGuardPeer checks that a member's liveness in gossip does not affect the plan.
func TestDeadGossipMemberKeepsItsWireGuardPeer(t *testing.T) {
	var plans [][]string
	for _, alive := range []bool{true, false} {
		f := newFakeInputs()
		f.nodes = testNodes
		f.members = []overlay.Member{{Name: "n1", Alive: true}, {Name: "n2", Alive: alive}}
		if err := newTestEngine(f).reconcile(t.Context()); err != nil {
			t.Fatal(err)
		}
		plans = append(plans, f.plans)
	}
	if diff := cmp.Diff(plans[0], plans[1]); diff != "" || len(plans[0]) != 1 {
		t.Errorf("plans (-alive +dead):\n%s", diff)
	}
}

// TestKeyMismatchIsReportedOnlyIfPersistent checks that outdated WireGuard keys in the local Node's annotation are
// reported as a problem only after claimPublishGrace.
func TestKeyMismatchIsReportedOnlyIfPersistent(t *testing.T) {
	m, start := newTestEngine(newFakeInputs()), time.Unix(1000, 0)
	other := overlay.Problem{Kind: overlay.NoPodCIDR, Node: "n"}
	differs := overlay.Problem{Kind: overlay.OwnKeyDiffers, Node: "n"}
	for _, step := range []struct {
		after        time.Duration
		keysDiffer   bool
		wantReported bool
	}{
		{0, true, false}, {claimPublishGrace - 1, true, false}, {claimPublishGrace, true, true}, {claimPublishGrace + 1, false, false},
		{claimPublishGrace + 2, true, false}, {2*claimPublishGrace + 2, true, true},
	} {
		problems, want := []overlay.Problem{other}, []overlay.Problem{other}
		if step.keysDiffer {
			problems = append(problems, differs)
		}
		if step.wantReported {
			want = append(want, differs)
		}
		if got := m.dropTransientProblems(problems, start.Add(step.after)); !slices.Equal(got, want) {
			t.Errorf("after %s: %v, want %v", step.after, got, want)
		}
	}
}

func toStrings[T interface{ String() string }](all []T) (out []string) {
	for _, v := range all {
		out = append(out, v.String())
	}
	return out
}

// TestCleartextBlockingRulesPrecedeDeviceChanges checks that the Engine waits for the nftables rules that drop
// unencrypted pod traffic (Engine.AwaitGuardRules) before it changes the devices, and does not wait if the plan is
// empty.
func TestCleartextBlockingRulesPrecedeDeviceChanges(t *testing.T) {
	f := newFakeInputs()
	f.nodes = testNodes
	e := newTestEngine(f)
	waited := 0
	e.AwaitGuardRules = func(context.Context) {
		if len(f.plans) > 0 {
			t.Errorf("Guard was called after plans %v were applied", f.plans)
		}
		waited++
	}
	if err := e.reconcile(t.Context()); err != nil || len(f.plans) != 1 || waited != 1 {
		t.Errorf("got error %v, plans %v and %d Guard calls, want one plan and one call", err, f.plans, waited)
	}
	f.deviceState = e.State().Mesh
	if err := e.reconcile(t.Context()); err != nil || len(f.plans) != 1 || waited != 1 {
		t.Errorf("without a change: got error %v, plans %v and %d Guard calls, want no new ones", err, f.plans, waited)
	}
}

// TestBurstOfEventsSharesReconciliations checks that one event from each node does not cause a reconciliation each, and
// that the last event is not lost.
func TestBurstOfEventsSharesReconciliations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeInputs()
		f.nodes = testNodes
		m := newTestEngine(f)
		var count int
		var last time.Time
		m.OnReconciled = func() { count, last = count+1, time.Now() }
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- m.Run(ctx) }()
		var lastEvent time.Time
		for range 50 {
			time.Sleep(time.Microsecond)
			select {
			case f.membersChanged <- struct{}{}:
			default:
			}
			lastEvent = time.Now()
		}
		time.Sleep(time.Minute)
		cancel()
		if err := <-done; err != nil || count != 2 || last.Before(lastEvent) {
			t.Errorf("got error %v and %d reconciliations, the last at %s, want 2 and the last after %s", err, count, last, lastEvent)
		}
	})
}

func TestOnlyLastingProblemsOfANodeAreLoggedAsWarnings(t *testing.T) {
	for kind, want := range map[overlay.ProblemKind]string{
		overlay.NoPodCIDR: "INFO", overlay.ClaimMissing: "INFO", overlay.PodsToNodePending: "INFO", overlay.NodeTrafficPending: "INFO",
		overlay.CIDRRefused: "WARN",
	} {
		var logged strings.Builder
		e := &Engine{Log: slog.New(slog.NewTextHandler(&logged, nil))}
		e.setState(State{Problems: []overlay.Problem{{Kind: kind, Node: "n2"}}}, nil)
		if !strings.Contains(logged.String(), "level="+want) {
			t.Errorf("%s: got %q, want the level %s", kind, logged.String(), want)
		}
	}
}
