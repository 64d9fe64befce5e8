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

// testKeeper is a Keeper whose input the test sets. A nil firewall or guard means that the input is unknown. The Keeper
// does not access the kernel while guardGone is set.
type testKeeper struct {
	Keeper
	firewall *string
	guard    *Guard
}

func guardOfPeer(ip string) *Guard {
	return &Guard{Nodes: compile.NodeGuard{Addresses: kithtest.Addrs(ip)}}
}

func newTestKeeper(t *testing.T) *testKeeper {
	k := &testKeeper{
		Keeper:   Keeper{Log: slog.New(slog.DiscardHandler), Enabled: true, Dir: t.TempDir(), RunDir: t.TempDir(), guardGone: true},
		firewall: new("# first\n"), guard: guardOfPeer("192.0.2.2"),
	}
	k.Firewall = func() (string, bool, bool) {
		if k.firewall == nil {
			return "", false, false
		}
		return *k.firewall, *k.firewall != "", true
	}
	k.Guard = func() (Guard, bool) {
		if k.guard == nil {
			return Guard{}, false
		}
		return *k.guard, true
	}
	return k
}

func (k *testKeeper) path() string { return filepath.Join(k.Dir, rulesFile) }

func (k *testKeeper) expectSaved(t *testing.T, wants ...string) {
	t.Helper()
	k.reconcile(t.Context())
	for _, want := range wants {
		if got := bootload.ReadFile(k.path()); !strings.Contains(got, want) {
			t.Errorf("got %q, want it to contain %q", got, want)
		}
	}
}

func (k *testKeeper) expectProblems(t *testing.T, want ...agentapi.Code) {
	t.Helper()
	k.reconcile(t.Context())
	if got := k.Diagnostics(); !slices.EqualFunc(got, want, func(p agentapi.Problem, code agentapi.Code) bool { return p.Code == code }) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestEachPartKeepsItsRulesWhileItsInputIsUnknown(t *testing.T) {
	k := newTestKeeper(t)
	k.expectSaved(t, "first", "192.0.2.2")
	k.firewall, k.guard = new("# second\n"), nil
	k.expectSaved(t, "second", "192.0.2.2")
	k.firewall, k.guard = nil, guardOfPeer("192.0.2.3")
	k.expectSaved(t, "second", "192.0.2.3")
}

func TestDisabledKeeperRemovesRulesButRemembersTheFirewall(t *testing.T) {
	k := newTestKeeper(t)
	k.expectSaved(t, "first")
	k.Enabled, k.firewall = false, nil
	if k.expectProblems(t); bootload.ReadFile(k.path()) != "" || !k.FirewallWasInUse() {
		t.Errorf("got the rules %q and in use %t, want no rules and true", bootload.ReadFile(k.path()), k.FirewallWasInUse())
	}
	k.firewall = new("")
	if k.expectProblems(t); k.FirewallWasInUse() {
		t.Error("got a firewall in use after its deletion, want none")
	}
}

func TestDamagedFileIsReplacedOrReported(t *testing.T) {
	k := newTestKeeper(t)
	must(t, syscall.Mkfifo(k.path(), 0o600))
	k.expectSaved(t, "first")
	must(t, os.WriteFile(k.path(), make([]byte, 4096), 0o600))
	changed := k.Changed.Subscribe()
	if len(changed) > 0 {
		<-changed
	}
	if k.Diagnostics(); len(changed) == 0 {
		t.Error("the damage caused no reconciliation")
	}
	k.expectSaved(t, "first")
	must(t, os.RemoveAll(k.Dir))
	k.expectProblems(t, agentapi.CodeBootRulesOutdated)
	must(t, os.Mkdir(k.Dir, 0o700))
	k.expectProblems(t)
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
		k := newTestKeeper(t)
		k.firewall, k.guard = new(""), &Guard{}
		k.outcome, k.coverage = tt.outcome, tt.found
		k.reconcile(t.Context())
		problems := k.Diagnostics()
		if k.Coverage() != tt.want || (len(problems) > 0) != tt.isProblem {
			t.Errorf("%+v: got %s and the problems %v", tt, k.Coverage(), problems)
		}
		if tt.isProblem && problems[0].Severity != agentapi.SeverityWarning {
			t.Errorf("%+v: got the severity %s, want a warning", tt, problems[0].Severity)
		}
		k.Enabled = false
		k.expectProblems(t)
	}
}

func TestUnloadedFirewallOrGuardOfPeersIsAnError(t *testing.T) {
	for firewall, guard := range map[string]*Guard{"# rules\n": {}, "": guardOfPeer("192.0.2.2")} {
		k := newTestKeeper(t)
		k.firewall, k.guard, k.outcome = &firewall, guard, "nft is not installed"
		k.reconcile(t.Context())
		if got := k.Diagnostics(); len(got) != 1 || got[0].Severity != agentapi.SeverityError {
			t.Errorf("firewall %q: got %+v, want an error", firewall, got)
		}
	}
}

func TestGuardWithoutThePodRangeReplacesNoCompleteOne(t *testing.T) {
	k := newTestKeeper(t)
	k.firewall, k.guard = new(""), nil
	if k.reconcile(t.Context()); bootload.ReadFile(k.path()) != "" {
		t.Errorf("got %q without any rule, want no file", bootload.ReadFile(k.path()))
	}
	for _, step := range []struct {
		peer, want    string
		lacksPodRange bool
	}{{"192.0.2.2", "192.0.2.2", true}, {"192.0.2.3", "192.0.2.3", true}, {"192.0.2.4", "192.0.2.4", false}, {"192.0.2.5", "192.0.2.4", true}} {
		k.guard = guardOfPeer(step.peer)
		k.guard.LacksPodRange = step.lacksPodRange
		k.expectSaved(t, step.want)
	}
}
