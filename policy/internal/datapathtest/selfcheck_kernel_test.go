//go:build kernel

package datapathtest

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
	flows "github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/capture"
	"github.com/kithnet/kith/policy/flow/observe"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/selfcheck"
	"github.com/kithnet/kith/policy/sim"
	"github.com/kithnet/kith/policy/why/ruletrace"
)

// observedLab is a test network that runs an enforcer, a flow observer and the self-check (which compares the kernel's
// verdicts with the policies), wired together as in the agent.
type observedLab struct {
	*lab
	enforcer *enforce.Enforcer
	checker  *selfcheck.Checker
	observer *observe.Observer
}

func newObservedLab(t *testing.T, policies []policy.Policy) observedLab {
	return startObservers(t, newLab(t), policies)
}

// startObservers starts the enforcer, the flow observer and the self-check on a test network, and waits until the
// policies apply.
func startObservers(t *testing.T, l *lab, policies []policy.Policy) observedLab {
	l.startEchoServers()
	a := observedLab{lab: l, enforcer: enforce.New(slog.New(slog.DiscardHandler), l.table, l.enforcerOptions(defaultFastPathMarkMask()))}
	node := ruletrace.Node{
		Network: l.network,
		Pods: func() (all []ruletrace.Pod) {
			for _, at := range l.attachments() {
				all = append(all, ruletrace.Pod{Attachment: cni.Attachment{Addresses: at.Addresses}, CompilerInput: at})
			}
			return all
		},
		WithTable: func(look func(sim.Table) error) error {
			r, err := nft.OpenReader(nft.Option{NamespaceFD: int(l.router.ns)})
			if err != nil {
				return err
			}
			return errors.Join(r.WithView(func(v *nft.View) error { return look(v) }), r.Close())
		},
	}
	a.checker = selfcheck.New(selfcheck.Options{
		Log: slog.New(slog.DiscardHandler), Node: "own", QueryCompiler: a.enforcer.Query, TransactionCount: a.enforcer.TransactionCount, Simulate: node.Simulate, Resync: a.enforcer.Resync,
	})
	o := observe.New(observe.Options{
		Log: slog.New(slog.DiscardHandler), Node: "own", Memory: 16 << 20, CheckLogging: func() error { return nil }, WithCompiler: a.enforcer.Query, OnVerdictMismatch: a.checker.Enqueue,
		ReadDenied: func(ctx context.Context, take func([]flows.KernelEvent, uint64)) (err error) {
			kithtest.InNamespace(t, l.router.ns, func() { err = capture.ReadDenied(ctx, ruleset.LogGroup, take) })
			return err
		},
		WatchConnections: func(ctx context.Context, take func([]flows.ConntrackEvent, uint64)) (err error) {
			kithtest.InNamespace(t, l.router.ns, func() { err = new(capture.ConnectionReader).Watch(ctx, take) })
			return err
		},
	})
	a.observer = o
	o.SetNetwork(l.network())
	ctx, cancel := context.WithCancel(t.Context())
	g, ctx := errgroup.WithContext(ctx)
	for _, run := range []func(context.Context) error{a.enforcer.Run, a.checker.Run, o.Run} {
		g.Go(func() error { return run(ctx) })
	}
	t.Cleanup(func() {
		cancel()
		must(t, "run", g.Wait())
	})
	a.enforcer.Update(func(c *compile.Compiler) {
		c.SetNetwork(l.network())
		cluster := l.cluster()
		for _, n := range cluster.Namespaces {
			c.PutNamespace(n)
		}
		for _, p := range cluster.Pods {
			c.PutPod(p)
		}
		for _, p := range policies {
			c.PutPolicy(p)
		}
		c.ReplaceAttachments(l.attachments())
	})
	a.enforcer.MarkSynced()
	must(t, "write", a.enforcer.Await(ctx, func(*compile.Compiler) {}, func(*compile.Compiler) bool { return true }))
	return a
}

// flowRecords returns the flows recorded so far, as text.
func (l observedLab) flowRecords() (all []string) {
	must(l, "read records", l.observer.Read(l.Context(), flows.Query{}, func(some []flows.Record) error {
		for _, r := range some {
			all = append(all, r.String())
		}
		return nil
	}))
	return all
}

// textsOf adapts a component's Problems method for awaitMessage.
func textsOf(diagnostics func() []agentapi.Problem) func() []string {
	return func() []string { return agentapi.ProblemTexts(diagnostics()) }
}

// awaitMessage polls getMessages until one of the returned strings contains want. It calls beforePoll before each
// attempt.
func (l observedLab) awaitMessage(getMessages func() []string, want string, beforePoll func()) {
	l.Helper()
	l.waitUntil(want, func() bool {
		beforePoll()
		return strings.Contains(strings.Join(getMessages(), "\n"), want)
	})
}

// TestSelfCheckRestoresMissingSetElement deletes a set element through the table's own netlink socket, so that
// Table.Watch does not notice the change. The first connection that wrongly passes must trigger a problem report and a
// repair.
func TestSelfCheckRestoresMissingSetElement(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		a := newObservedLab(t, []policy.Policy{isolatingPolicy("pod0", policy.Ingress)})
		pod := a.pods[0]
		f := a.newFlow(a.pods[3].endpoint, pod.endpoint, family, identity.TCP, 80)
		if a.connects(f, shortTimeout) {
			t.Fatal("the pod's traffic is allowed, want it blocked")
		}
		set := []string{ruleset.SetIsolatedIngress4, ruleset.SetIsolatedIngress6}[family]
		element := ruleset.ElementChange{Set: set, Key: ruleset.ExactKey(ruleset.AddrPart(pod.addresses[family]))}
		must(t, "delete", a.table.Apply(t.Context(), ruleset.Transaction{DeleteElements: []ruleset.ElementChange{element}}))
		if !a.connects(f, longTimeout) {
			t.Fatal("the pod is still isolated without its element")
		}
		a.awaitMessage(textsOf(a.checker.Problems), "the kernel allowed odd/pod3 → even/pod0:80 TCP at ingress, but the policies deny it", func() { a.connects(f, shortTimeout) })
		a.awaitMessage(textsOf(a.enforcer.Problems), "of set "+set+" was deleted", func() {})
		a.waitUntil("the pod is closed again", func() bool { return !a.connects(f, shortTimeout) })
	})
}

// TestExternalChangesAreReportedAsProblems checks that each change that another process makes to an unowned table is
// reported.
func TestExternalChangesAreReportedAsProblems(t *testing.T) {
	l := newLab(t)
	l.createUnownedTable()
	a := startObservers(t, l, []policy.Policy{isolatingPolicy("pod0", policy.Ingress)})
	for _, harm := range [][2]string{
		{"add element inet kith subjects4 { 10.9.9.9 }", "element 10.9.9.9 of set subjects4 was added"},
		{"add element inet kith identity4 { 10.9.9.9 : 0:7 }", "element 10.9.9.9 : 0:7 of map identity4 was added"},
		{"flush chain inet kith forward_ingress", "the rules of chain forward_ingress were changed"},
		{"add chain inet kith mine", "chain mine was added"},
		{"delete table inet kith", "the whole table was deleted"},
	} {
		nfttest.RunNft(t, a.router.ns, harm[0], "-f", "-")
		a.awaitMessage(textsOf(a.enforcer.Problems), harm[1], func() {})
	}
}

// TestSelfCheckRaisesNoFalseAlarms checks that no problem is reported when connections are opened while pods and
// policies change at random.
func TestSelfCheckRaisesNoFalseAlarms(t *testing.T) {
	seed := int(testscale.Seed(t, uint64(time.Now().Unix())))
	a := newObservedLab(t, nil)
	r := randomGenerator{rand.New(rand.NewPCG(uint64(seed), 4))}
	before := a.cluster()
	for range 8 {
		c := r.cluster(a.lab)
		flows := r.flows(a.lab, 60)
		probed := make(chan struct{})
		go func() {
			defer close(probed)
			a.findMismatches(flows, func(testFlow) bool { return false })
		}()
		for _, p := range before.Pods {
			a.enforcer.Update(func(now *compile.Compiler) { now.DeletePod(p.Key()) })
		}
		for _, p := range c.Pods {
			a.enforcer.Update(func(now *compile.Compiler) { now.PutPod(p) })
		}
		for _, p := range before.Policies {
			a.enforcer.Update(func(now *compile.Compiler) { now.DeletePolicy(p.Key()) })
		}
		for _, p := range c.Policies {
			a.enforcer.Update(func(now *compile.Compiler) { now.PutPolicy(p) })
		}
		<-probed
		a.findMismatches(flows, func(testFlow) bool { return false })
		before = c
	}
	time.Sleep(longTimeout)
	if all := a.checker.State(); all.Disagreements > 0 {
		t.Errorf("seed %d: %d disagreements: %s", seed, all.Disagreements, strings.Join(agentapi.ProblemTexts(a.checker.Problems()), "\n"))
		for _, k := range all.Recent {
			t.Log(k.Source, k.Destination, strings.Join(k.Inputs, "\n"))
		}
	}
	if problems := agentapi.ProblemTexts(a.enforcer.Problems()); len(problems) > 0 {
		t.Errorf("seed %d: %q", seed, problems)
	}
}
