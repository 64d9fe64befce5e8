package controller

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
	"github.com/kithnet/kith/policy/ruleset"
)

// testNode runs a Controller in a synctest bubble, and is its table and its API server.
type testNode struct {
	*Controller
	t        *testing.T
	modified task.Signal
	gossip   task.Signal

	guard            sync.Mutex
	objects          []nodefirewall.NodeFirewall // nil while unknown
	nodes            []overlay.Node
	livePeers        []string
	table            ruleset.Ruleset
	reopenTime       time.Time
	apiErr, writeErr error
	apiDelay         time.Duration
	calls, apiChecks int
}

func (n *testNode) lock() (unlock func()) { n.guard.Lock(); n.calls++; return n.guard.Unlock }

func (n *testNode) Read(context.Context) (ruleset.Ruleset, error) {
	defer n.lock()()
	return n.table, nil
}

func (n *testNode) Sync(_ context.Context, want ruleset.Ruleset) (bool, error) {
	defer n.lock()()
	differed := !ruleset.Diff(n.table, want).Empty()
	if n.writeErr == nil {
		n.table = want
	}
	return differed, n.writeErr
}

func (n *testNode) ExtendReopenTimer(_ context.Context, until time.Time) (time.Time, error) {
	defer n.lock()()
	if until.After(n.reopenTime) {
		n.reopenTime = until
	}
	return n.reopenTime, nil
}

func (*testNode) Counts() (map[nodefirewall.Denial]uint64, error) { return nil, nil }

func (n *testNode) Accepts(c nodefirewall.Connection) (bool, error) {
	defer n.lock()()
	return nodefirewall.Simulate(compiletest.MemoryTable(n.table), c, time.Now())
}

func (n *testNode) checkAPIServer(ctx context.Context) error {
	unlock := n.lock()
	delay, err := n.apiDelay, n.apiErr
	n.apiChecks++
	unlock()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(delay):
		return err
	}
}

func restrictingObjects(t *testing.T) []nodefirewall.NodeFirewall {
	return []nodefirewall.NodeFirewall{firewalltest.Confirmed(firewalltest.NodeFirewall(t, "a", "management: {from: [10.0.0.0/8]}"))}
}

func startTestNode(t *testing.T, inherited, objects []nodefirewall.NodeFirewall) *testNode {
	apiServer := netip.MustParseAddrPort("192.0.2.1:6443")
	n := &testNode{t: t, objects: objects, nodes: []overlay.Node{{Name: "n1"}}, table: nodefirewall.Compile(nodefirewall.Input{Firewalls: inherited})}
	n.Controller = &Controller{Options: Options{
		Log: slog.New(slog.DiscardHandler), Node: "n1", ReopenAfter: 10 * time.Minute, Table: n, TableModified: n.modified.Subscribe(),
		Logging:        func() nodefirewall.Logging { return nodefirewall.Logging{} },
		ListFirewalls:  func() ([]nodefirewall.NodeFirewall, bool) { defer n.lock()(); return n.objects, n.objects != nil },
		Nodes:          func([]string) []overlay.Node { defer n.lock()(); return n.nodes },
		CheckAPIServer: n.checkAPIServer,
		ForbiddenError: func() error { return nil }, APIServer: func() []netip.AddrPort { return []netip.AddrPort{apiServer} },
		LiveNodes: func() []string { defer n.lock()(); return append([]string{"n1"}, n.livePeers...) }, LiveNodesChanged: n.gossip.Subscribe(),
	}}
	go n.Run(t.Context())
	go n.RenewReopenTimer(t.Context())
	synctest.Wait()
	return n
}

func (n *testNode) change(signal *task.Signal, do func()) {
	unlock := n.lock()
	do()
	unlock()
	signal.Notify()
	synctest.Wait()
}

func (n *testNode) expectAfter(d time.Duration, want agentapi.ManagementState, wantProblems ...agentapi.Code) {
	n.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	var codes []agentapi.Code
	for _, p := range n.Problems() {
		codes = append(codes, p.Code)
	}
	got := n.Status().Management
	defer n.lock()()
	if timerRuns := time.Now().Before(n.reopenTime); got != want || timerRuns != (want == agentapi.ManagementRestricted) || !slices.Equal(codes, wantProblems) {
		n.t.Errorf("got %q, a running timer: %t, and %v; want %q and %v", got, timerRuns, codes, want, wantProblems)
	}
}

func (n *testNode) kubeletVerdict() agentapi.CheckResult {
	check, _ := n.Check(agentapi.Flow{Source: netip.MustParseAddr("192.0.2.9"), Destination: netip.MustParseAddr("192.0.2.1"), Protocol: 6, Port: 10250})
	return check.Result
}

func TestManagementPortsReopenWithoutAPIServerAndCloseWithADelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startTestNode(t, nil, restrictingObjects(t))
		n.expectAfter(time.Hour, agentapi.ManagementRestricted)
		n.change(&n.InputChanged, func() { n.apiErr = errors.New("timeout") })
		n.expectAfter(7*time.Minute, agentapi.ManagementRestricted)
		n.expectAfter(3*time.Minute, agentapi.ManagementReopened, agentapi.CodeManagementReopened)
		n.change(&n.InputChanged, func() { n.apiErr = nil })
		n.expectAfter(2*time.Minute, agentapi.ManagementReopened, agentapi.CodeManagementReopened)
		n.expectAfter(time.Minute, agentapi.ManagementRestricted)
	})
}

func TestManagementPortsStayRestrictedBehindSlowAPIServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startTestNode(t, nil, restrictingObjects(t))
		n.change(&n.InputChanged, func() { n.apiDelay = 80 * time.Second }) // 40 s each for the handshake and the list
		n.expectAfter(time.Hour, agentapi.ManagementRestricted)
	})
}

func TestManagementPortsStayRestrictedAfterUnansweredChecks(t *testing.T) {
	for outage := 15 * time.Second; outage < 450*time.Second; outage += 10 * time.Second {
		t.Run(outage.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startTestNode(t, nil, restrictingObjects(t))
				time.Sleep(149 * time.Second) // just before a renewal
				n.change(&n.InputChanged, func() { n.apiDelay, n.apiChecks = time.Hour, 0 })
				time.Sleep(outage)
				n.change(&n.InputChanged, func() {
					n.apiDelay = 0
					if limit := int(outage / (15 * time.Second)); n.apiChecks > limit {
						t.Errorf("got %d checks, want at most %d", n.apiChecks, limit)
					}
				})
				n.expectAfter(452*time.Second-outage, agentapi.ManagementRestricted) // just after the first timeout
			})
		})
	}
}

// TestAPIServerPortsOpenOnlyForOneLongOutageOfANodeBehindNAT depends on the checks at each multiple of 150 seconds.
func TestAPIServerPortsOpenOnlyForOneLongOutageOfANodeBehindNAT(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startTestNode(t, nil, restrictingObjects(t))
		n.change(&n.InputChanged, func() {
			n.nodes = []overlay.Node{
				{Name: "n1", Addresses: []netip.Addr{n.APIServer()[0].Addr()}},
				{Name: "n2", Labels: map[string]string{overlay.SiteLabel: "home"}},
			}
		})
		n.expectAfter(160*time.Second, agentapi.ManagementRestricted)
		n.change(&n.gossip, func() { n.livePeers = []string{"n2"} })
		n.expectAfter(130*time.Second, agentapi.ManagementRestricted)
		n.change(&n.gossip, func() { n.livePeers = nil })
		n.expectAfter(20*time.Second, agentapi.ManagementRestricted) // down at two checks, but not between them

		time.Sleep(150 * time.Second)
		expectReopened := func(when string) {
			if got := n.Status().Management; got != agentapi.ManagementReopened {
				t.Errorf("%s: got %q, want %q", when, got, agentapi.ManagementReopened)
			}
		}
		expectReopened("after a whole interval without n2")
		n.change(&n.gossip, func() { n.livePeers = []string{"n2"} })
		n.change(&n.InputChanged, func() {})
		expectReopened("before n2 has had time to announce its address")
		n.expectAfter(150*time.Second, agentapi.ManagementRestricted)
	})
}

func TestReopenTimerExpiresWhileACorrectionCannotBeWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startTestNode(t, nil, restrictingObjects(t))
		n.change(&n.modified, func() { n.writeErr = errors.New("out of memory") })
		n.expectAfter(11*time.Minute, "", agentapi.CodeNodeFirewallNotEnforced)
		n.change(&n.InputChanged, func() { n.writeErr = nil })
		n.expectAfter(0, agentapi.ManagementRestricted)
	})
}

func TestInheritedTableIsPreservedUntilObjectsAreKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startTestNode(t, restrictingObjects(t), nil)
		n.change(&n.modified, func() { n.table = ruleset.Ruleset{} })
		n.expectAfter(time.Minute, "", agentapi.CodePolicyTableModified)
		if got := n.kubeletVerdict(); got != agentapi.CheckFailed || !n.Starting() {
			t.Errorf("got %q and starting %t, want a denial while starting", got, n.Starting())
		}
		n.change(&n.InputChanged, func() { n.objects = []nodefirewall.NodeFirewall{} })
		before := n.calls
		if time.Sleep(time.Hour); n.calls != before || n.Status() != nil || len(n.table.Chains) > 0 || n.Starting() {
			t.Errorf("got %d calls, the status %v and %d chains without an object, want none", n.calls-before, n.Status(), len(n.table.Chains))
		}
	})
}

func TestFirewallFollowsLabelsAndOutlivesItsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startTestNode(t, nil, []nodefirewall.NodeFirewall{firewalltest.NodeFirewall(t, "a", "nodeSelector: {matchLabels: {role: edge}}")})
		for _, step := range []struct {
			nodes []overlay.Node
			want  agentapi.CheckResult
		}{{[]overlay.Node{{Name: "n1", Labels: map[string]string{"role": "edge"}}}, agentapi.CheckFailed}, {nil, agentapi.CheckFailed}, {[]overlay.Node{{Name: "n1"}}, ""}} {
			if n.change(&n.InputChanged, func() { n.nodes = step.nodes }); n.kubeletVerdict() != step.want {
				t.Errorf("nodes %v: got %q, want %q", step.nodes, n.kubeletVerdict(), step.want)
			}
		}
	})
}
