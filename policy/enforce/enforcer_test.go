package enforce

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// memoryTable is an in-memory Table. Like the kernel, it applies a transaction completely or not at all.
type memoryTable struct {
	mu       sync.Mutex
	current  ruleset.Ruleset
	writes   int
	applyErr error

	externalChanges chan struct{} // returned by Watch; a test sends on it after changing the table
}

func (m *memoryTable) Watch(context.Context) <-chan struct{} { return m.externalChanges }

func (m *memoryTable) Read(context.Context) (ruleset.Ruleset, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.current, nil
}

func (m *memoryTable) Apply(_ context.Context, t ruleset.Transaction) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.applyErr != nil {
		return m.applyErr
	}
	m.writes++
	m.current = applyTransaction(m.current, t)
	return nil
}

// applyTransaction returns the ruleset that results from applying t to have, which it leaves unchanged.
func applyTransaction(have ruleset.Ruleset, t ruleset.Transaction) ruleset.Ruleset {
	next := ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}
	if !t.Replace {
		for name, s := range have.Sets {
			next.Sets[name] = &ruleset.Set{SetSpec: s.SetSpec, Elements: maps.Clone(s.Elements)}
		}
		for name, c := range have.Chains {
			next.Chains[name] = &ruleset.Chain{ChainSpec: c.ChainSpec, Rules: slices.Clone(c.Rules)}
		}
	}
	for _, spec := range t.AddSets {
		next.Sets[spec.Name] = &ruleset.Set{SetSpec: spec, Elements: map[ruleset.Key]ruleset.Value{}}
	}
	for _, spec := range t.AddChains {
		next.Chains[spec.Name] = &ruleset.Chain{ChainSpec: spec}
	}
	for _, e := range t.DeleteElements {
		delete(next.Sets[e.Set].Elements, e.Key)
	}
	for _, e := range t.AddElements {
		next.Sets[e.Set].Elements[e.Key] = e.Value
	}
	for _, c := range t.SetRules {
		next.Chains[c.Name].Rules = c.Rules
	}
	for _, name := range t.DeleteChains {
		delete(next.Chains, name)
	}
	for _, name := range t.DeleteSets {
		delete(next.Sets, name)
	}
	return next
}

func (m *memoryTable) writeCount() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.writes
}

func (m *memoryTable) setApplyErr(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.applyErr = err
}

var testAttachment = cni.Attachment{
	Key: cni.Key{ContainerID: "c1", IfName: "eth0"}, Pod: cni.Pod{Namespace: "shop", Name: "api", UID: "u1"},
	HostInterface: "kith-0123456789", PodMAC: cni.MAC{2, 0, 0, 0, 0, 1}, Addresses: []netip.Addr{netip.MustParseAddr("10.244.1.5")},
}

func putBaseInput(c *compile.Compiler) {
	c.SetNetwork(compile.Network{Node: "n1", Nodes: []policy.Node{{Name: "n1", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24")}}}})
	c.PutNamespace(identity.Namespace{Name: "shop"})
	c.PutPolicy(policy.Policy{Namespace: "shop", Name: "deny-all", Subject: labels.Everything(), Ingress: &policy.Rules{}})
}

func putPod(c *compile.Compiler) {
	c.PutPod(identity.Pod{Namespace: "shop", Name: "api", UID: "u1"})
}

func startEnforcer(t *testing.T, table *memoryTable) (*Enforcer, chan struct{}) {
	t.Helper()
	return startEnforcerWithOptions(t, table, Options{})
}

func startEnforcerWithOptions(t *testing.T, table *memoryTable, o Options) (*Enforcer, chan struct{}) {
	t.Helper()
	table.externalChanges = make(chan struct{}, 1)
	e := New(slog.New(slog.DiscardHandler), table, o)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- e.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("run: %v", err)
		}
	})
	return e, table.externalChanges
}

// TestFirstStartInstallsDenyAllTableOnce checks that an agent that stops right after starting leaves a deny-all table,
// and that the next such agent writes nothing.
func TestFirstStartInstallsDenyAllTableOnce(t *testing.T) {
	ended, end := context.WithCancel(t.Context())
	end()
	table := &memoryTable{}
	for range 2 {
		if err := New(slog.New(slog.DiscardHandler), table, Options{}).Run(ended); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(compile.NewCompiler().Ruleset().String(), table.current.String()); diff != "" || table.writeCount() != 1 {
			t.Errorf("%d writes, table (-want +got):\n%s", table.writeCount(), diff)
		}
	}
}

// TestADDWaitsForPolicy checks that CNI ADD unblocks a pod's interface only once the pod is known and its policy is in
// the table.
func TestADDWaitsForPolicy(t *testing.T) {
	table := &memoryTable{}
	e, _ := startEnforcer(t, table)
	e.Update(putBaseInput)
	opened := make(chan error, 1)
	go func() { opened <- gate{enforcer: e}.Prepare(t.Context(), testAttachment.Pod)(testAttachment) }()
	assertStillBlocked(t, opened, "before the input is complete")
	e.MarkSynced()
	assertStillBlocked(t, opened, "before the pod is known")
	e.Update(putPod)
	if err := <-opened; err != nil {
		t.Fatalf("Open: %v", err)
	}
	have, _ := table.Read(t.Context())
	if len(have.Sets[ruleset.SetPods4].Elements) != 1 || len(have.Sets["ingress4"].Elements) != 1 {
		t.Errorf("opened without the pod's own policy:\n%s", have)
	}
	if err := (gate{enforcer: e}).Check(t.Context(), testAttachment); err != nil {
		t.Errorf("Check: %v", err)
	}
	if err := (gate{enforcer: e}).Close(t.Context(), testAttachment); err != nil {
		t.Errorf("Close: %v", err)
	}
	if have, _ = table.Read(t.Context()); len(have.Sets[ruleset.SetPods4].Elements) != 0 {
		t.Errorf("the pod is still in the table after Close:\n%s", have)
	}
	if (gate{enforcer: e}).Check(t.Context(), testAttachment) == nil {
		t.Error("Check of a closed attachment returned no error")
	}
}

func assertStillBlocked(t *testing.T, c <-chan error, when string) {
	t.Helper()
	select {
	case err := <-c:
		t.Fatalf("opened %s (error %v)", when, err)
	case <-time.After(50 * time.Millisecond):
	}
}

// TestRestartWithCorrectTableWritesNothing checks that an agent that finds a correct table does not write.
func TestRestartWithCorrectTableWritesNothing(t *testing.T) {
	table := &memoryTable{current: rulesetWithTestPod()}
	e, externalChanges := startEnforcer(t, table)
	e.Update(func(c *compile.Compiler) {
		putBaseInput(c)
		putPod(c)
		c.PutAttachment(ConvertAttachment(testAttachment))
	})
	e.MarkSynced()
	externalChanges <- struct{}{}
	if err := e.Await(t.Context(), func(*compile.Compiler) {}, func(*compile.Compiler) bool { return true }); err != nil {
		t.Fatal(err)
	}
	if n := table.writeCount(); n != 0 {
		t.Errorf("got %d writes, want 0", n)
	}
	if got := e.Status(); !got.Enforcing || got.Apply.Transactions != 0 {
		t.Errorf("got %+v, want enforcing without transactions", got)
	}
}

// TestNothingIsWrittenBeforeWatchesHaveSynced checks that an existing table stays unchanged while the API server is
// unreachable.
func TestNothingIsWrittenBeforeWatchesHaveSynced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := &memoryTable{current: rulesetWithTestPod()}
		e, externalChanges := startEnforcer(t, table)
		e.Update(putBaseInput)
		externalChanges <- struct{}{}
		if err := (gate{enforcer: e}).Close(t.Context(), testAttachment); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if diff := cmp.Diff(rulesetWithTestPod().String(), table.current.String()); diff != "" || table.writeCount() != 0 {
			t.Errorf("%d writes (-want +got):\n%s", table.writeCount(), diff)
		}
	})
}

func rulesetWithTestPod() ruleset.Ruleset {
	c := compile.NewCompiler()
	putBaseInput(c)
	putPod(c)
	c.PutAttachment(ConvertAttachment(testAttachment))
	return c.Ruleset()
}

// TestFailedWriteIsRetriedWithFullDiff checks that after an error the table is read and the whole difference is
// written, and that Options.OnApply sees both the failure and the success.
func TestFailedWriteIsRetriedWithFullDiff(t *testing.T) {
	table := &memoryTable{}
	var failed, applied atomic.Int32
	e, _ := startEnforcerWithOptions(t, table, Options{OnApply: func(elapsed time.Duration, err error) {
		switch {
		case err != nil:
			failed.Add(1)
		case elapsed > 0:
			applied.Add(1)
		}
	}})
	e.Update(putBaseInput)
	e.Update(putPod)
	e.MarkSynced()
	await := func() error {
		return e.Await(t.Context(), func(*compile.Compiler) {}, func(*compile.Compiler) bool { return true })
	}
	if err := await(); err != nil {
		t.Fatal(err)
	}
	table.setApplyErr(errors.New("no memory"))
	opened := make(chan error, 1)
	go func() { opened <- gate{enforcer: e}.Prepare(t.Context(), testAttachment.Pod)(testAttachment) }()
	for e.Status().Apply.Error == "" {
		time.Sleep(time.Millisecond)
	}
	assertStillBlocked(t, opened, "though the table refused the write")
	table.setApplyErr(nil)
	if err := <-opened; err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(rulesetWithTestPod().String(), table.current.String()); diff != "" {
		t.Errorf("table (-want +got):\n%s", diff)
	}
	// The first write installs the deny-all table, and is not reported.
	if writes := table.writeCount() - 1; failed.Load() == 0 || int(applied.Load()) != writes {
		t.Errorf("Applied got %d failures and %d successes, want at least 1 and %d", failed.Load(), applied.Load(), writes)
	}
}

// TestExternalChangeIsReverted checks that a notification from Watch makes the enforcer repair a table that another
// process changed.
func TestExternalChangeIsReverted(t *testing.T) {
	table := &memoryTable{}
	e, externalChanges := startEnforcer(t, table)
	e.Update(putBaseInput)
	e.MarkSynced()
	if err := e.Await(t.Context(), func(*compile.Compiler) {}, func(*compile.Compiler) bool { return true }); err != nil {
		t.Fatal(err)
	}
	table.mu.Lock()
	want := table.current.String()
	table.current = ruleset.Ruleset{}
	table.mu.Unlock()
	before := table.writeCount()
	externalChanges <- struct{}{}
	for table.writeCount() == before {
		time.Sleep(time.Millisecond)
	}
	if diff := cmp.Diff(want, table.current.String()); diff != "" {
		t.Errorf("table (-want +got):\n%s", diff)
	}
}

// TestStartupTableIsRestoredBeforeWatchesHaveSynced checks that while the API server is unreachable, external changes
// are reverted to the table found at startup, or to the deny-all table if there was none.
func TestStartupTableIsRestoredBeforeWatchesHaveSynced(t *testing.T) {
	closed := compile.NewCompiler().Ruleset()
	for name, c := range map[string]struct{ atStartup, want ruleset.Ruleset }{
		"a table": {rulesetWithTestPod(), rulesetWithTestPod()}, "none": {ruleset.Ruleset{}, closed},
	} {
		t.Run(name, func(t *testing.T) {
			table := &memoryTable{current: c.atStartup}
			e, externalChanges := startEnforcer(t, table)
			e.Update(putBaseInput)
			externalChanges <- struct{}{}
			// blocks until the enforcer has received the first value, and so has read the startup table
			externalChanges <- struct{}{}
			for _, wrong := range []ruleset.Ruleset{{}, withEmptyChains(c.want)} {
				table.mu.Lock()
				table.current = wrong
				table.mu.Unlock()
				externalChanges <- struct{}{}
				table.awaitRuleset(t, c.want)
			}
		})
	}
}

// withEmptyChains returns a copy of r without any rules.
func withEmptyChains(r ruleset.Ruleset) ruleset.Ruleset {
	out := ruleset.Ruleset{Sets: r.Sets, Chains: map[string]*ruleset.Chain{}}
	for name, c := range r.Chains {
		out.Chains[name] = &ruleset.Chain{ChainSpec: c.ChainSpec}
	}
	return out
}

func (m *memoryTable) awaitRuleset(t *testing.T, want ruleset.Ruleset) {
	t.Helper()
	for start := time.Now(); ; time.Sleep(time.Millisecond) {
		have, _ := m.Read(t.Context())
		diff := cmp.Diff(want.String(), have.String())
		if diff == "" {
			return
		}
		if time.Since(start) > time.Minute {
			t.Fatalf("table (-want +got):\n%s", diff)
		}
	}
}
