package bootrules

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/kithnet/kith/cni/bootload"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// testReconciler is a Reconciler whose input the test sets. A nil firewall or guard means that the input is unknown.
// The Reconciler does not access the kernel while guardGone is set.
type testReconciler struct {
	Reconciler
	firewall *string
	guard    *TunnelTraffic
}

func guardOfPeer(ip string) *TunnelTraffic {
	return &TunnelTraffic{Nodes: compile.TunneledNodeTraffic{Addresses: kithtest.Addrs(ip)}}
}

func newTestReconciler(t *testing.T) *testReconciler {
	r := &testReconciler{
		Reconciler: Reconciler{Log: slog.New(slog.DiscardHandler), Enabled: true, Dir: t.TempDir(), RunDir: t.TempDir(), guardGone: true},
		firewall:   new("# first\n"), guard: guardOfPeer("192.0.2.2"),
	}
	r.NodeFirewallScript = func() (string, bool, bool) {
		if r.firewall == nil {
			return "", false, false
		}
		return *r.firewall, *r.firewall != "", true
	}
	r.TunnelTraffic = func() (TunnelTraffic, bool) {
		if r.guard == nil {
			return TunnelTraffic{}, false
		}
		return *r.guard, true
	}
	return r
}

func (r *testReconciler) path() string { return filepath.Join(r.Dir, rulesFile) }

func (r *testReconciler) expectSaved(t *testing.T, wants ...string) {
	t.Helper()
	r.reconcile(t.Context())
	for _, want := range wants {
		if got := bootload.ReadFile(r.path()); !strings.Contains(got, want) {
			t.Errorf("got %q, want it to contain %q", got, want)
		}
	}
}

func (r *testReconciler) expectProblems(t *testing.T, want ...agentapi.Code) {
	t.Helper()
	r.reconcile(t.Context())
	if got := r.Problems(); !slices.EqualFunc(got, want, func(p agentapi.Problem, code agentapi.Code) bool { return p.Code == code }) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestEachPartKeepsItsRulesWhileItsInputIsUnknown(t *testing.T) {
	r := newTestReconciler(t)
	r.expectSaved(t, "first", "192.0.2.2")
	r.firewall, r.guard = new("# second\n"), nil
	r.expectSaved(t, "second", "192.0.2.2")
	r.firewall, r.guard = nil, guardOfPeer("192.0.2.3")
	r.expectSaved(t, "second", "192.0.2.3")
}

func TestDisabledReconcilerRemovesRulesButRemembersTheFirewall(t *testing.T) {
	r := newTestReconciler(t)
	r.expectSaved(t, "first")
	r.Enabled, r.firewall = false, nil
	if r.expectProblems(t); bootload.ReadFile(r.path()) != "" || !r.NodeFirewallWasInUse() {
		t.Errorf("got the rules %q and in use %t, want no rules and true", bootload.ReadFile(r.path()), r.NodeFirewallWasInUse())
	}
	r.firewall = new("")
	if r.expectProblems(t); r.NodeFirewallWasInUse() {
		t.Error("got a firewall in use after its deletion, want none")
	}
}

func TestDamagedFileIsReplacedOrReported(t *testing.T) {
	r := newTestReconciler(t)
	must(t, syscall.Mkfifo(r.path(), 0o600))
	r.expectSaved(t, "first")
	must(t, os.WriteFile(r.path(), make([]byte, 4096), 0o600))
	changed := r.Changed.Subscribe()
	if len(changed) > 0 {
		<-changed
	}
	if r.Problems(); len(changed) == 0 {
		t.Error("the damage caused no reconciliation")
	}
	r.expectSaved(t, "first")
	must(t, os.RemoveAll(r.Dir))
	r.expectProblems(t, agentapi.CodeBootRulesOutdated)
	must(t, os.Mkdir(r.Dir, 0o700))
	r.expectProblems(t)
}

func TestOnlyABootThatMissedItsSavedRulesIsAProblem(t *testing.T) {
	for _, tt := range []struct {
		outcome     bootload.Outcome
		found, want agentapi.BootCoverage
		isProblem   bool
	}{
		{bootload.NotNeeded, agentapi.BootNotCovered, agentapi.BootNotCovered, false},
		{bootload.Loaded, agentapi.BootCovered, agentapi.BootCovered, false},
		{bootload.Loaded, agentapi.BootNotCovered, agentapi.BootNotCovered, true},
		{"only the guard for pods was loaded", agentapi.BootCovered, agentapi.BootNotCovered, true},
	} {
		r := newTestReconciler(t)
		r.firewall, r.guard = new(""), &TunnelTraffic{}
		r.outcome, r.coverage = tt.outcome, tt.found
		r.reconcile(t.Context())
		problems := r.Problems()
		if r.Coverage() != tt.want || (len(problems) > 0) != tt.isProblem {
			t.Errorf("%+v: got %s and the problems %v", tt, r.Coverage(), problems)
		}
		if tt.isProblem && problems[0].Severity != agentapi.SeverityWarning {
			t.Errorf("%+v: got the severity %s, want a warning", tt, problems[0].Severity)
		}
		r.Enabled = false
		r.expectProblems(t)
	}
}

func TestUnloadedFirewallOrGuardOfPeersIsAnError(t *testing.T) {
	for firewall, guard := range map[string]*TunnelTraffic{"# rules\n": {}, "": guardOfPeer("192.0.2.2")} {
		r := newTestReconciler(t)
		r.firewall, r.guard, r.outcome = &firewall, guard, "nft is not installed"
		r.reconcile(t.Context())
		if got := r.Problems(); len(got) != 1 || got[0].Severity != agentapi.SeverityError {
			t.Errorf("firewall %q: got %+v, want an error", firewall, got)
		}
	}
}

func TestGuardWithoutThePodRangeReplacesNoCompleteOne(t *testing.T) {
	r := newTestReconciler(t)
	r.firewall, r.guard = new(""), nil
	if r.reconcile(t.Context()); bootload.ReadFile(r.path()) != "" {
		t.Errorf("got %q without any rule, want no file", bootload.ReadFile(r.path()))
	}
	for _, step := range []struct {
		peer, want    string
		lacksPodRange bool
	}{{"192.0.2.2", "192.0.2.2", true}, {"192.0.2.3", "192.0.2.3", true}, {"192.0.2.4", "192.0.2.4", false}, {"192.0.2.5", "192.0.2.4", true}} {
		r.guard = guardOfPeer(step.peer)
		r.guard.LacksPodRange = step.lacksPodRange
		r.expectSaved(t, step.want)
	}
}
