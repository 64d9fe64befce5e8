package selfcheck

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
	"github.com/kithnet/kith/policy/why/ruletrace"
)

// fakeNode is a node with two pods and a Checker. Tests change its policies and corrupt its simulated table.
type fakeNode struct {
	t *testing.T
	*Checker
	compiler         *compile.Compiler
	network          compile.Network
	attached         []compile.Attachment
	table            ruleset.Ruleset // the kernel's table
	commitCount      uint64
	commitUnacked    bool // a commit has reached the kernel, but commitCount does not include it yet
	resyncCount      int
	driftFound       bool   // the value that Options.Resync returns
	onDependencyCall func() // runs when the Checker calls QueryCompiler or Simulate, so that tests can inject concurrent changes
}

var (
	webIP = netip.MustParseAddr("10.244.1.2")
	dbIP  = netip.MustParseAddr("10.244.1.3")
)

func newFakeNode(t *testing.T) *fakeNode {
	c := policy.Cluster{
		Namespaces: []identity.Namespace{{Name: "shop"}},
		Pods: []identity.Pod{
			{Namespace: "shop", Name: "web", Addresses: []netip.Addr{webIP}, Labels: map[string]string{"app": "web"}},
			{Namespace: "shop", Name: "db", Addresses: []netip.Addr{dbIP}, Labels: map[string]string{"app": "db"}},
		},
		Nodes: []policy.Node{{Name: "n-1", PodCIDRs: kithtest.Prefixes("10.244.1.0/24"), Addresses: kithtest.Addrs("192.0.2.1"), MeshIPs: kithtest.Addrs("10.244.1.1")}},
	}
	in := compiletest.NodeInput(c, "n-1")
	in.Network.LogDenials = true
	w := &fakeNode{t: t, compiler: compiletest.CompilerOf(in), network: in.Network, attached: in.Attachments, onDependencyCall: func() {}}
	w.commit()
	node := ruletrace.Node{
		Network: func() compile.Network { return w.network },
		Pods: func() (all []ruletrace.Pod) {
			for _, a := range w.attached {
				all = append(all, ruletrace.Pod{Attachment: cni.Attachment{Addresses: a.Addresses}, CompilerInput: a})
			}
			return all
		},
		WithTable: func(look func(sim.Table) error) error { return look(compiletest.MemoryTable(w.table)) },
	}
	w.Checker = New(Options{
		Log: slog.New(slog.DiscardHandler), Node: "n-1", Resync: func(context.Context) bool { w.resyncCount++; return w.driftFound },
		QueryCompiler: func(_ context.Context, query func(*compile.Compiler)) error {
			w.onDependencyCall()
			w.ackCommit()
			query(w.compiler)
			return nil
		},
		TransactionCount: func() (uint64, bool) { return w.commitCount, true },
		Simulate: func(flows []policy.Flow) ([]agentapi.NodeTrace, error) {
			w.onDependencyCall()
			defer w.onDependencyCall()
			return node.Simulate(flows)
		},
	})
	return w
}

// commit applies the compiler's ruleset to the simulated table. commitCount is incremented only later, by ackCommit.
func (n *fakeNode) commit() {
	n.ackCommit()
	n.compiler.Commit()
	n.table, n.commitUnacked = n.compiler.Ruleset(), true
}

func (n *fakeNode) ackCommit() {
	if n.commitUnacked {
		n.commitUnacked = false
		n.commitCount++
	}
}

func (n *fakeNode) setPolicies(policies ...policy.Policy) {
	for _, name := range []string{"a", "b"} {
		n.compiler.DeletePolicy(policy.Name{Namespace: "shop", Name: name})
	}
	for _, p := range policies {
		n.compiler.PutPolicy(p)
	}
	n.commit()
}

// sendPacket simulates a packet from web to db, and returns the records that the kernel would report.
func (n *fakeNode) sendPacket() []flow.Record {
	f := policy.Flow{Source: webIP, Destination: dbIP, Protocol: identity.TCP, Port: 80}
	passes, by, err := sim.ForNode(n.network, n.attached, compiletest.MemoryTable(n.table)).IsDelivered(f)
	if err != nil {
		n.t.Fatal(err)
	}
	if passes {
		return []flow.Record{{Direction: flow.Egress, Verdict: flow.Allowed}, {Direction: flow.Ingress, Verdict: flow.Allowed}}
	}
	_, direction, _ := ruleset.ParseChainName(droppingChain(by))
	return []flow.Record{{Direction: flow.Direction(direction.String()), Verdict: flow.Denied}}
}

// submitDifferingRecords compares records with the current policies, as policy/flow/observe does, and passes the
// records whose verdict differs to the Checker.
func (n *fakeNode) submitDifferingRecords(all []flow.Record) {
	subset := n.compiler.ClusterSubset(webIP, dbIP)
	v := policy.Decide(subset, policy.Flow{Source: webIP, Destination: dbIP, Protocol: identity.TCP, Port: 80})
	for _, r := range all {
		decided := v.Ingress
		if r.Direction == flow.Egress {
			decided = v.Egress
		}
		policyVerdict := flow.Denied
		if decided.Allowed {
			policyVerdict = flow.Allowed
		}
		if policyVerdict != r.Verdict {
			r.PolicyVerdict = policyVerdict
			n.submitSuspect(r)
		}
	}
}

func (n *fakeNode) submitSuspect(r flow.Record) {
	r.Time, r.Protocol = time.Now(), "TCP"
	r.Source = flow.Endpoint{Address: webIP, Port: 4000, Owner: &flow.Owner{Namespace: "shop", Pod: "web"}}
	r.Destination = flow.Endpoint{Address: dbIP, Port: 80, Owner: &flow.Owner{Namespace: "shop", Pod: "db"}}
	n.Enqueue(flow.KernelEvent{At: r.Time, Direction: r.Direction, Connection: flow.Connection{
		Protocol: 6, Source: netip.AddrPortFrom(webIP, 4000), Destination: netip.AddrPortFrom(dbIP, 80),
	}}, r)
}

func isolatingPolicy(name, app string, d policy.Direction, r ...policy.Rule) policy.Policy {
	p, rules := policy.Policy{Namespace: "shop", Name: name, Subject: labels.SelectorFromSet(labels.Set{"app": app})}, policy.Rules(r)
	if d == policy.Egress {
		p.Egress = &rules
		return p
	}
	p.Ingress = &rules
	return p
}

var allowAllRule = policy.Rule{AllPeers: true, AllPorts: true}

func TestDenialByPendingLabelsIsNotAMismatch(t *testing.T) {
	w := newFakeNode(t)
	quarantine := new(identity.MakeLabels(labels.Set{"app": "quarantine"}))
	w.compiler.PutPod(identity.Pod{Namespace: "shop", Name: "db", Addresses: []netip.Addr{dbIP}, PendingLabels: quarantine})
	w.setPolicies(isolatingPolicy("a", "quarantine", policy.Ingress))
	record := w.sendPacket()[0]
	w.submitSuspect(record)
	w.checkPending(t.Context())
	if got := w.State().Disagreements; record.Verdict != flow.Denied || got > 0 {
		t.Errorf("got the verdict %s and %d mismatches, want a denial and none", record.Verdict, got)
	}
}

// TestPolicyChangeRacesAreNotMismatches interleaves packets, records, checks and policy changes randomly while the
// table is always correct, and expects no mismatch. It then corrupts the table and expects one.
func TestPolicyChangeRacesAreNotMismatches(t *testing.T) {
	states := [][]policy.Policy{
		nil, {isolatingPolicy("a", "db", policy.Ingress)}, {isolatingPolicy("a", "web", policy.Egress)}, {isolatingPolicy("a", "db", policy.Ingress, allowAllRule)},
		{isolatingPolicy("a", "db", policy.Ingress), isolatingPolicy("b", "web", policy.Egress)}, {isolatingPolicy("a", "web", policy.Egress, allowAllRule), isolatingPolicy("b", "db", policy.Ingress)},
	}
	differed := 0
	for seed := range testscale.Seeds(t, 300) {
		synctest.Test(t, func(t *testing.T) {
			w, random := newFakeNode(t), rand.New(rand.NewPCG(seed, 0))
			change := func() { w.setPolicies(states[random.IntN(len(states))]...) }
			w.onDependencyCall = func() {
				if random.IntN(4) == 0 {
					change()
				}
			}
			for range 12 {
				reports := w.sendPacket()
				if random.IntN(2) == 0 {
					change()
				}
				w.ackCommit()
				w.submitDifferingRecords(reports)
				differed += len(w.pending)
				time.Sleep(settleDelay)
				synctest.Wait()
				w.checkPending(t.Context())
			}
			if got := w.State(); got.Disagreements > 0 {
				t.Fatalf("seed %d: got %+v, want no mismatch", seed, got)
			}
			w.onDependencyCall = func() {}
			w.setPolicies(states[1]...)
			w.ackCommit()
			w.table.Sets[ruleset.SetIsolatedIngress4].Elements = nil
			w.pending = nil
			w.submitDifferingRecords(w.sendPacket())
			w.checkPending(t.Context())
			if got := w.State(); got.Disagreements != 1 || w.resyncCount != 1 {
				t.Fatalf("seed %d: corrupt table: got %+v and %d resyncs, want one mismatch and one resync", seed, got, w.resyncCount)
			}
		})
	}
	if differed < 100 {
		t.Errorf("only %d records differed, want at least 100 for a meaningful test", differed)
	}
}

// TestMismatchIsReportedAndResyncBacksOff checks that the problem names the flow, both verdicts, the policy and a
// remedy, and expires after its cause. It also checks that resyncs become rare while they find no drift.
func TestMismatchIsReportedAndResyncBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeNode(t)
		go func() { _ = w.Run(t.Context()) }()
		corruptSet := func(p policy.Policy, set string) {
			w.setPolicies(p)
			w.ackCommit()
			w.table.Sets[set].Elements = nil
			w.submitDifferingRecords(w.sendPacket())
			time.Sleep(2 * settleDelay)
			synctest.Wait()
		}
		corruptSet(isolatingPolicy("a", "db", policy.Ingress), ruleset.SetIsolatedIngress4)
		corruptSet(isolatingPolicy("a", "db", policy.Ingress), ruleset.SetIsolatedIngress4)
		checkProblemsContain(t, w, "the kernel allowed shop/web → shop/db:80 TCP at ingress, but the policies deny it: shop/db is isolated for ingress by shop/a and no rule allows it; 2 times since 00:00:02 UTC, last at ", "kith why shop/web shop/db:80` for")
		kept := w.State().Recent[0]
		if inputs := strings.Join(kept.Inputs, "\n"); strings.Contains(inputs, "%!") || !strings.Contains(inputs, "NetworkPolicy shop/a") || !strings.Contains(inputs, "pod shop/web [10.244.1.2], labels map[app:web]") {
			t.Errorf("want the policy and the pod among the inputs, got\n%s", inputs)
		}
		w.setPolicies()
		checkProblemsContain(t, w, "are not enforced") // until the next recheck
		time.Sleep(time.Hour)
		synctest.Wait()
		checkProblemsContain(t, w)
		corruptSet(isolatingPolicy("a", "db", policy.Ingress, policy.Rule{Peers: []policy.Peer{{OwnNamespace: true, Pods: labels.Everything()}}, AllPorts: true}), ruleset.MapIdentity4)
		checkProblemsContain(t, w, "the kernel denied shop/web → shop/db:80 TCP at ingress, but the policies allow it: ingress rule 0 of shop/a; the kernel's rule is n-1 forward in_")
		for range 300 {
			w.submitDifferingRecords(w.sendPacket())
			time.Sleep(12 * time.Second)
			synctest.Wait()
		}
		w.Checker.mu.Lock() // the next recheck takes this lock before it resyncs
		if w.resyncCount < 10 || w.resyncCount > 15 {
			t.Errorf("got %d resyncs in an hour without drift, want 10 to 15", w.resyncCount)
		}
		w.Checker.mu.Unlock()
		time.Sleep(maxResyncInterval)
		synctest.Wait()
		w.resyncCount, w.driftFound = 0, true
		for range 10 {
			w.submitDifferingRecords(w.sendPacket())
			time.Sleep(12 * time.Second)
			synctest.Wait()
		}
		if w.resyncCount < 10 {
			t.Errorf("got %d resyncs for 10 cases of drift, want at least 10", w.resyncCount)
		}
	})
}

func checkProblemsContain(t *testing.T, w *fakeNode, want ...string) {
	t.Helper()
	got := strings.Join(agentapi.ProblemTexts(w.Problems()), "\n")
	if len(want) == 0 && got != "" {
		t.Errorf("got problems %q, want none", got)
	}
	for _, part := range want {
		if !strings.Contains(got, part) {
			t.Errorf("problems\n%s\nwant\n%s", got, part)
		}
	}
}

// TestRecurringWrongVerdictIsReportedDespiteCorrectRules checks that a mismatch is reported if a check finds the rules
// correct, and the kernel then gives the wrong verdict again without any commit in between.
func TestRecurringWrongVerdictIsReportedDespiteCorrectRules(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeNode(t)
		go func() { _ = w.Run(t.Context()) }()
		wrong := flow.Record{Direction: flow.Ingress, Verdict: flow.Denied, PolicyVerdict: flow.Allowed}
		for range 3 {
			w.submitSuspect(wrong)
			time.Sleep(3 * settleDelay)
			synctest.Wait()
			w.setPolicies()
		}
		if got := w.State(); got.Disagreements > 0 {
			t.Errorf("mismatch despite a commit between the checks: %+v", got)
		}
		w.ackCommit()
		w.submitSuspect(wrong)
		w.submitSuspect(wrong)
		time.Sleep(3 * settleDelay)
		synctest.Wait()
		w.submitSuspect(wrong)
		time.Sleep(2 * settleDelay)
		synctest.Wait()
		checkProblemsContain(t, w, "denied shop/web → shop/db:80 TCP at ingress, but the policies allow it: no policy isolates shop/db for ingress", "The installed rules match the policies")
	})
}

// TestBatchSizeAndAttemptsAreBounded floods the checker with flows while every read of the kernel's rules fails.
func TestBatchSizeAndAttemptsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFakeNode(t)
		checks, largestBatch := 0, 0
		w.Simulate = func(flows []policy.Flow) ([]agentapi.NodeTrace, error) {
			checks, largestBatch = checks+1, max(largestBatch, len(flows))
			return nil, errors.New("no socket")
		}
		go func() { _ = w.Run(t.Context()) }()
		for i := range 10 * maxBatchSize {
			w.Enqueue(flow.KernelEvent{Direction: flow.Ingress, Connection: flow.Connection{
				Protocol: 6, Source: netip.AddrPortFrom(webIP, 4000), Destination: netip.AddrPortFrom(dbIP, uint16(i)),
			}}, flow.Record{Verdict: flow.Denied, PolicyVerdict: flow.Allowed})
		}
		time.Sleep(time.Hour)
		synctest.Wait()
		if checks != maxAttempts || largestBatch != maxBatchSize {
			t.Errorf("got %d checks of up to %d flows, want %d of %d", checks, largestBatch, maxAttempts, maxBatchSize)
		}
		w.Options = Options{Log: w.Log, QueryCompiler: func(context.Context, func(*compile.Compiler)) error { return errors.New("over") }}
		w.submitSuspect(flow.Record{Direction: flow.Ingress, Verdict: flow.Denied, PolicyVerdict: flow.Allowed})
		time.Sleep(time.Minute)
		synctest.Wait()
		if len(w.pending) > 0 {
			t.Error("flows are still queued after the enforcer stopped")
		}
	})
}
