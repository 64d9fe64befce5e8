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
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/ruleset/sim"
)

// testNode is a node with an enforcer and one pod, which a policy isolates for five minutes.
type trial struct {
	t       *testing.T
	node    string
	table   *memoryTable
	agent   *Enforcer
	policy  policy.Policy
	until   time.Time
	end     func()
	options Options
}

var trialNodes = []policy.Node{
	{Name: "n1", PodCIDRs: prefixes("10.244.1.0/24")},
	{Name: "n2", PodCIDRs: prefixes("10.244.2.0/24")},
}

// podOnNode returns the test pod of a node, and its attachment.
func trialPod(node string) (identity.Pod, compile.Attachment) {
	address := netip.MustParseAddr(map[string]string{"n1": "10.244.1.5", "n2": "10.244.2.5"}[node])
	p := identity.Pod{Namespace: "shop", Name: node, UID: node, Addresses: []netip.Addr{address}}
	return p, compile.Attachment{Pod: p.Key(), UID: node, Interface: compile.VethPrefix + node, MAC: ruleset.MAC{2}, Addresses: p.Addresses}
}

func newTrial(t *testing.T, node string) *trial {
	until := time.Now().Add(5 * time.Minute)
	tr := &trial{t: t, node: node, table: &memoryTable{}, until: until, policy: policy.Policy{
		Namespace: "shop", Name: "closed", Subject: labels.Everything(), Ingress: &policy.Rules{}, Egress: &policy.Rules{}, Term: policy.Term{Until: until},
	}}
	tr.restart()
	return tr
}

// restart stops the enforcer, if one is running, and starts a new one on the same table.
func (tr *trial) restart() {
	if tr.end != nil {
		tr.end()
	}
	ctx, cancel := context.WithCancel(tr.t.Context())
	done := make(chan error)
	tr.agent, tr.end = New(slog.New(slog.DiscardHandler), tr.table, tr.options), func() {
		cancel()
		if err := <-done; err != nil {
			tr.t.Error(err)
		}
	}
	run := tr.agent.Run
	go func() { done <- run(ctx) }()
}

// syncInput gives the enforcer the complete cluster state, as the API server would.
func (tr *trial) answer() {
	tr.agent.Update(func(c *compile.Compiler) {
		c.SetNetwork(compile.Network{Node: tr.node, Nodes: trialNodes})
		c.PutNamespace(identity.Namespace{Name: "shop"})
		for _, n := range trialNodes {
			p, a := trialPod(n.Name)
			c.PutPod(p)
			if n.Name == tr.node {
				c.PutAttachment(a)
			}
		}
		c.PutPolicy(tr.policy)
	})
	tr.agent.Complete()
	synctest.Wait()
}

// allowsConnection reports whether this node's table allows a connection from the pod on n1 to the pod on n2.
func (tr *trial) passes() bool {
	tr.t.Helper()
	have, _ := tr.table.Read(tr.t.Context())
	from, _ := trialPod("n1")
	to, _ := trialPod("n2")
	_, here := trialPod(tr.node)
	f := policy.Flow{Source: from.Addresses[0], Destination: to.Addresses[0], Protocol: identity.TCP, Port: 80}
	ok, by, err := sim.Local(compile.Network{Node: tr.node, Nodes: trialNodes}, []compile.Attachment{here}, sim.Whole(have)).At(time.Now()).Passes(f)
	if err != nil {
		tr.t.Fatalf("%s: %v", by, err)
	}
	return ok
}

func (tr *trial) expect(when string, passes bool) {
	tr.t.Helper()
	if got := tr.passes(); got != passes {
		tr.t.Errorf("%s, %v before the policy's time is over: connections pass: %t", when, time.Until(tr.until), got)
	}
}

// TestScheduledPolicyExpiresOnTime checks that a policy is enforced exactly until its end time, and is then removed
// from the table without any API event. Setting the clock back does not revive it.
func TestPolicyLapses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTrial(t, "n2")
		defer func() { tr.end() }()
		tr.answer()
		tr.expect("at the start", false)
		time.Sleep(5*time.Minute - time.Second)
		tr.expect("a second before", false)
		writes := tr.table.count()
		time.Sleep(time.Second)
		tr.expect("at the time", true)
		synctest.Wait()
		now := tr.agent.Enforcement()
		if tr.table.count() != writes+1 || now.Counts.Audited != 1 || len(now.Terms) != 1 || !now.Terms[0].Until.Equal(tr.until) {
			t.Errorf("%d writes, %+v", tr.table.count()-writes, now)
		}
		tr.agent.Update(func(c *compile.Compiler) { c.SetTime(tr.until.Add(-time.Minute)) })
		synctest.Wait()
		tr.expect("set back", true)
	})
}

// TestScheduledPolicyExpiresWithoutAPIServer checks that a policy expires even if a restarted agent cannot reach the
// API server and has only the table. A later sync does not revive it.
func TestPolicyLapsesWithoutAPI(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTrial(t, "n2")
		defer func() { tr.end() }()
		tr.answer()
		time.Sleep(time.Minute)
		writes := tr.table.count()
		tr.restart()
		time.Sleep(4*time.Minute - time.Second)
		tr.expect("started again", false)
		time.Sleep(time.Second)
		tr.expect("started again", true)
		if n := tr.table.count(); n != writes {
			t.Errorf("the agent wrote %d times, and knows nothing", n-writes)
		}
		tr.restart()
		tr.answer()
		tr.expect("answered", true)
		if n := tr.agent.Enforcement().Counts.Audited; n != 1 {
			t.Errorf("%d policies are in audit mode", n)
		}
	})
}

// TestConfirmedPolicyDoesNotExpire checks that a policy whose end time is removed stays enforced, although the kernel
// had rules with that time.
func TestConfirmedPolicyStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTrial(t, "n2")
		defer func() { tr.end() }()
		tr.answer()
		time.Sleep(4 * time.Minute)
		tr.policy.Term = policy.Term{}
		tr.agent.Update(func(c *compile.Compiler) { c.PutPolicy(tr.policy) })
		for range 3 {
			synctest.Wait()
			tr.expect("confirmed", false)
			time.Sleep(time.Minute)
		}
	})
}

// TestEachNodeExpiresPolicyByItsOwnClock checks that a node whose clock is 30 seconds slow enforces a policy 30 seconds
// longer. Both nodes evaluate a connection, so it passes only after the later expiry.
func TestClocksApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		early, late := newTrial(t, "n1"), newTrial(t, "n2")
		defer early.end()
		defer late.end()
		late.policy.Term.Until = late.until.Add(30 * time.Second)
		early.answer()
		late.answer()
		for _, step := range []struct {
			after       time.Duration
			early, late bool
		}{{5*time.Minute - time.Second, false, false}, {2 * time.Second, true, false}, {28 * time.Second, true, false}, {time.Second, true, true}} {
			time.Sleep(step.after)
			early.expect("on the node with the right clock", step.early)
			late.expect("on the other", step.late)
		}
	})
}
