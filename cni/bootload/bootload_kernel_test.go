//go:build kernel

package bootload

import (
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netns"

	"github.com/kithnet/kith/internal/kithtest"
)

// testNode is a node that has just booted with saved rules.
type testNode struct {
	Loader
	t     *testing.T
	ns    netns.NsHandle
	loads atomic.Int32
	// beforeNft runs during an attempt.
	beforeNft func()
}

func newTestNode(t *testing.T) *testNode {
	l := &testNode{t: t, ns: kithtest.NewNamespace(t), beforeNft: func() {}}
	l.RulesPath, l.RunDir = filepath.Join(t.TempDir(), "boot.nft"), filepath.Join(t.TempDir(), "kith")
	l.shell("echo add table inet " + GuardTable + " >" + l.RulesPath)
	return l
}

func (l *testNode) shell(command string) {
	l.t.Helper()
	kithtest.InNamespace(l.t, l.ns, func() {
		if out, err := exec.Command("sh", "-ec", command).CombinedOutput(); err != nil {
			l.t.Errorf("%s: %v: %s", command, err, out)
		}
	})
}

func (l *testNode) call(do func() (Outcome, error)) (outcome Outcome) {
	l.t.Helper()
	var err error
	if kithtest.InNamespace(l.t, l.ns, func() { outcome, err = do() }); err != nil {
		l.t.Error(err)
	}
	return outcome
}

func (l *testNode) load() (Outcome, error) {
	return l.Load(func() (string, error) { l.loads.Add(1); l.beforeNft(); return FindNft() })
}

func (l *testNode) expect(do func() (Outcome, error), want Outcome, wantLoads int32) {
	l.t.Helper()
	if got := l.call(do); got != want || l.loads.Load() != wantLoads {
		l.t.Errorf("got %q after %d loads, want %q after %d", got, l.loads.Load(), want, wantLoads)
	}
}

func TestConcurrentCallersAndTheAgentWaitForOneLoad(t *testing.T) {
	l := newTestNode(t)
	var others sync.WaitGroup
	l.beforeNft = sync.OnceFunc(func() {
		for _, do := range []func() (Outcome, error){l.load, l.load, l.Finish} {
			others.Go(func() { l.expect(do, Loaded, 1); l.shell("nft list table inet " + GuardTable) })
		}
		time.Sleep(200 * time.Millisecond) // lets a caller that does not wait overtake this one
	})
	l.expect(l.load, Loaded, 1)
	others.Wait()
}

func TestRulesAreLoadedOncePerBoot(t *testing.T) {
	l := newTestNode(t)
	l.expect(l.load, Loaded, 1)
	l.shell("nft flush ruleset")
	l.expect(l.load, Loaded, 1)
	l.shell("echo the ID of an earlier boot and a long outcome, in a run directory on a disk >" + filepath.Join(l.RunDir, AttemptFile))
	l.expect(l.load, Loaded, 2)
	l.expect(l.Finish, Loaded, 2)
}

func TestNothingIsLoadedAfterAnAgentOrAnotherLoader(t *testing.T) {
	for command, want := range map[string]Outcome{"ip link add kith0 type veth": NotNeeded, "nft add table inet " + GuardTable: Loaded} {
		l := newTestNode(t)
		l.shell(command)
		l.expect(l.load, want, 0)
	}
	upgraded := newTestNode(t)
	upgraded.shell("nft add table inet kith")
	upgraded.expect(upgraded.Finish, NotNeeded, 0)
	upgraded.expect(upgraded.load, NotNeeded, 0)

	missed := newTestNode(t)
	outcome := missed.call(missed.Finish)
	if !outcome.Failed() {
		t.Errorf("got %q for an agent that starts first after a reboot, want a failure", outcome)
	}
	missed.expect(missed.load, outcome, 0)
}

func TestFirstBootLoadsNothingThatItsAgentSaves(t *testing.T) {
	l := newTestNode(t)
	l.shell("mv " + l.RulesPath + " " + l.RulesPath + ".later")
	l.expect(l.load, NotNeeded, 0)
	if _, err := os.Stat(l.RunDir); err == nil {
		t.Error("got a run directory on a node without saved rules, want none")
	}
	l.expect(l.Finish, NotNeeded, 0)
	l.shell("mv " + l.RulesPath + ".later " + l.RulesPath)
	l.expect(l.load, NotNeeded, 0)
}

func TestDamagedRulesAreTriedOnceAndReported(t *testing.T) {
	l := newTestNode(t)
	l.shell("echo damaged >" + l.RulesPath)
	outcome := l.call(l.load)
	if !outcome.Failed() {
		t.Errorf("got %q, want a failure", outcome)
	}
	l.expect(l.load, outcome, 1)
	l.expect(l.Finish, outcome, 1)
}

// kubeadm reset deletes neither the conflist, the plugin nor the saved rules.
func TestRulesAreDeletedAfterSeveralBootsWithoutAnAgent(t *testing.T) {
	l := newTestNode(t)
	boot := func() Outcome {
		l.ns, l.RunDir = kithtest.NewNamespace(t), t.TempDir()
		return l.call(l.load)
	}
	boot()
	l.call(l.Finish)
	for i := range maxLoads {
		if got := boot(); got != Loaded {
			t.Fatalf("boot %d: got %q, want %q", i, got, Loaded)
		}
	}
	got := boot()
	if left, err := os.ReadDir(filepath.Dir(l.RulesPath)); !got.Failed() || len(left) > 0 || err != nil {
		t.Errorf("got %q and the files %v (%v), want a failure and no file", got, left, err)
	}
}

// The agent would take the missing table of the guard for a flushed ruleset.
func TestFileWithoutAGuardDoesNotCoverTheBoot(t *testing.T) {
	l := newTestNode(t)
	l.shell("echo add table inet kith_firewall >" + l.RulesPath)
	l.expect(l.load, NotNeeded, 1)
	l.shell("nft list table inet kith_firewall")
}
