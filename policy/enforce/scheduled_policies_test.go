package enforce

import (
	"context"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
)

// testNode is a node with an enforcer and one pod, which a policy isolates for five minutes.
type testNode struct {
	t        *testing.T
	node     string
	table    *memoryTable
	enforcer *Enforcer
	policy   policy.Policy
	expiry   time.Time
	stop     func()
	options  Options
}

var testClusterNodes = []policy.Node{
	{Name: "n1", PodCIDRs: parsePrefixes("10.244.1.0/24")},
	{Name: "n2", PodCIDRs: parsePrefixes("10.244.2.0/24")},
}

// podOnNode returns the test pod of a node, and its attachment.
func podOnNode(node string) (identity.Pod, compile.Attachment) {
	address := netip.MustParseAddr(map[string]string{"n1": "10.244.1.5", "n2": "10.244.2.5"}[node])
	p := identity.Pod{Namespace: "shop", Name: node, UID: node, Addresses: []netip.Addr{address}}
	return p, compile.Attachment{Pod: p.Key(), UID: node, Interface: compile.VethPrefix + node, MAC: ruleset.MAC{2}, Addresses: p.Addresses}
}

func newTestNode(t *testing.T, node string) *testNode {
	until := time.Now().Add(5 * time.Minute)
	tr := &testNode{t: t, node: node, table: &memoryTable{}, expiry: until, policy: policy.Policy{
		Namespace: "shop", Name: "closed", Subject: labels.Everything(), Ingress: &policy.Rules{}, Egress: &policy.Rules{}, Window: policy.EnforcementWindow{Until: until},
	}}
	tr.restart()
	return tr
}

// restart stops the enforcer, if one is running, and starts a new one on the same table.
func (tr *testNode) restart() {
	if tr.stop != nil {
		tr.stop()
	}
	ctx, cancel := context.WithCancel(tr.t.Context())
	done := make(chan error)
	tr.enforcer, tr.stop = New(slog.New(slog.DiscardHandler), tr.table, tr.options), func() {
		cancel()
		if err := <-done; err != nil {
			tr.t.Error(err)
		}
	}
	run := tr.enforcer.Run
	go func() { done <- run(ctx) }()
}

// syncInput gives the enforcer the complete cluster state, as the API server would.
func (tr *testNode) syncInput() {
	tr.enforcer.Update(func(c *compile.Compiler) {
		c.SetNetwork(compile.Network{Node: tr.node, Nodes: testClusterNodes})
		c.PutNamespace(identity.Namespace{Name: "shop"})
		for _, n := range testClusterNodes {
			p, a := podOnNode(n.Name)
			c.PutPod(p)
			if n.Name == tr.node {
				c.PutAttachment(a)
			}
		}
		c.PutPolicy(tr.policy)
	})
	tr.enforcer.MarkSynced()
	synctest.Wait()
}

// allowsConnection reports whether this node's table allows a connection from the pod on n1 to the pod on n2.
func (tr *testNode) allowsConnection() bool {
	tr.t.Helper()
	have, _ := tr.table.Read(tr.t.Context())
	from, _ := podOnNode("n1")
	to, _ := podOnNode("n2")
	_, here := podOnNode(tr.node)
	f := policy.Flow{Source: from.Addresses[0], Destination: to.Addresses[0], Protocol: identity.TCP, Port: 80}
	ok, by, err := sim.ForNode(compile.Network{Node: tr.node, Nodes: testClusterNodes}, []compile.Attachment{here}, compiletest.MemoryTable(have)).At(time.Now()).IsDelivered(f)
	if err != nil {
		tr.t.Fatalf("%s: %v", by, err)
	}
	return ok
}

func (tr *testNode) expectAllowed(when string, passes bool) {
	tr.t.Helper()
	if got := tr.allowsConnection(); got != passes {
		tr.t.Errorf("%s, %v before the policy expires: connections pass: %t", when, time.Until(tr.expiry), got)
	}
}

// TestScheduledPolicyExpiresOnTime checks that a policy is enforced exactly until its end time, and is then removed
// from the table without any API event. Setting the clock back does not revive it.
func TestScheduledPolicyExpiresOnTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTestNode(t, "n2")
		defer func() { tr.stop() }()
		tr.syncInput()
		tr.expectAllowed("at the start", false)
		time.Sleep(5*time.Minute - time.Second)
		tr.expectAllowed("a second before", false)
		writes := tr.table.writeCount()
		time.Sleep(time.Second)
		tr.expectAllowed("at the time", true)
		synctest.Wait()
		now := tr.enforcer.Status()
		if tr.table.writeCount() != writes+1 || now.Counts.Audited != 1 || len(now.Windows) != 1 || !now.Windows[0].Until.Equal(tr.expiry) {
			t.Errorf("got %d writes and %+v, want one write and one expired policy", tr.table.writeCount()-writes, now)
		}
		tr.enforcer.Update(func(c *compile.Compiler) { c.SetTime(tr.expiry.Add(-time.Minute)) })
		synctest.Wait()
		tr.expectAllowed("set back", true)
	})
}

// TestScheduledPolicyExpiresWithoutAPIServer checks that a policy expires even if a restarted agent cannot reach the
// API server and has only the table. A later sync does not revive it.
func TestScheduledPolicyExpiresWithoutAPIServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTestNode(t, "n2")
		defer func() { tr.stop() }()
		tr.syncInput()
		time.Sleep(time.Minute)
		writes := tr.table.writeCount()
		tr.restart()
		time.Sleep(4*time.Minute - time.Second)
		tr.expectAllowed("started again", false)
		time.Sleep(time.Second)
		tr.expectAllowed("started again", true)
		if n := tr.table.writeCount(); n != writes {
			t.Errorf("got %d writes without any input, want 0", n-writes)
		}
		tr.restart()
		tr.syncInput()
		tr.expectAllowed("answered", true)
		if n := tr.enforcer.Status().Counts.Audited; n != 1 {
			t.Errorf("got %d policies in audit mode, want 1", n)
		}
	})
}

// TestPolicyStaysEnforcedAfterItsEndTimeIsRemoved checks that removing a policy's end time keeps the policy enforced
// past that time, which the kernel's earlier rules contained.
func TestPolicyStaysEnforcedAfterItsEndTimeIsRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTestNode(t, "n2")
		defer func() { tr.stop() }()
		tr.syncInput()
		time.Sleep(4 * time.Minute)
		tr.policy.Window = policy.EnforcementWindow{}
		tr.enforcer.Update(func(c *compile.Compiler) { c.PutPolicy(tr.policy) })
		for range 3 {
			synctest.Wait()
			tr.expectAllowed("confirmed", false)
			time.Sleep(time.Minute)
		}
	})
}

// TestEachNodeExpiresPolicyByItsOwnClock checks that a node whose clock is 30 seconds slow enforces a policy 30 seconds
// longer. Both nodes evaluate a connection, so it passes only after the later expiry.
func TestEachNodeExpiresPolicyByItsOwnClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		early, late := newTestNode(t, "n1"), newTestNode(t, "n2")
		defer early.stop()
		defer late.stop()
		late.policy.Window.Until = late.expiry.Add(30 * time.Second)
		early.syncInput()
		late.syncInput()
		for _, step := range []struct {
			after       time.Duration
			early, late bool
		}{{5*time.Minute - time.Second, false, false}, {2 * time.Second, true, false}, {28 * time.Second, true, false}, {time.Second, true, true}} {
			time.Sleep(step.after)
			early.expectAllowed("on the node with the right clock", step.early)
			late.expectAllowed("on the other", step.late)
		}
	})
}
