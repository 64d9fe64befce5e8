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
	Node
	t     *testing.T
	ns    netns.NsHandle
	loads atomic.Int32
	// beforeNft runs during an attempt.
	beforeNft func()
}

func newTestNode(t *testing.T) *testNode {
	n := &testNode{t: t, ns: kithtest.NewNamespace(t), beforeNft: func() {}}
	n.RulesPath, n.RunDir = filepath.Join(t.TempDir(), "boot.nft"), filepath.Join(t.TempDir(), "kith")
	n.shell("echo add table inet " + GuardTable + " >" + n.RulesPath)
	return n
}

func (n *testNode) shell(command string) {
	n.t.Helper()
	kithtest.Inside(n.t, n.ns, func() {
		if out, err := exec.Command("sh", "-ec", command).CombinedOutput(); err != nil {
			n.t.Errorf("%s: %v: %s", command, err, out)
		}
	})
}

func (n *testNode) call(do func() (Outcome, error)) (outcome Outcome) {
	n.t.Helper()
	var err error
	if kithtest.Inside(n.t, n.ns, func() { outcome, err = do() }); err != nil {
		n.t.Error(err)
	}
	return outcome
}

func (n *testNode) load() (Outcome, error) {
	return n.Load(func() (string, error) { n.loads.Add(1); n.beforeNft(); return FindNft() })
}

func (n *testNode) expect(do func() (Outcome, error), want Outcome, wantLoads int32) {
	n.t.Helper()
	if got := n.call(do); got != want || n.loads.Load() != wantLoads {
		n.t.Errorf("got %q after %d loads, want %q after %d", got, n.loads.Load(), want, wantLoads)
	}
}

func TestConcurrentCallersAndTheAgentWaitForOneLoad(t *testing.T) {
	n := newTestNode(t)
	var others sync.WaitGroup
	n.beforeNft = sync.OnceFunc(func() {
		for _, do := range []func() (Outcome, error){n.load, n.load, n.Finish} {
			others.Go(func() { n.expect(do, Loaded, 1); n.shell("nft list table inet " + GuardTable) })
		}
		time.Sleep(200 * time.Millisecond) // lets a caller that does not wait overtake this one
	})
	n.expect(n.load, Loaded, 1)
	others.Wait()
}

func TestRulesAreLoadedOncePerBoot(t *testing.T) {
	n := newTestNode(t)
	n.expect(n.load, Loaded, 1)
	n.shell("nft flush ruleset")
	n.expect(n.load, Loaded, 1)
	n.shell("echo the ID of an earlier boot and a long outcome, in a run directory on a disk >" + filepath.Join(n.RunDir, AttemptFile))
	n.expect(n.load, Loaded, 2)
	n.expect(n.Finish, Loaded, 2)
}

func TestNothingIsLoadedAfterAnAgentOrAnotherLoader(t *testing.T) {
	for command, want := range map[string]Outcome{"ip link add kith0 type veth": NotNeeded, "nft add table inet " + GuardTable: Loaded} {
		n := newTestNode(t)
		n.shell(command)
		n.expect(n.load, want, 0)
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
	n := newTestNode(t)
	n.shell("mv " + n.RulesPath + " " + n.RulesPath + ".later")
	n.expect(n.load, NotNeeded, 0)
	if _, err := os.Stat(n.RunDir); err == nil {
		t.Error("got a run directory on a node without saved rules, want none")
	}
	n.expect(n.Finish, NotNeeded, 0)
	n.shell("mv " + n.RulesPath + ".later " + n.RulesPath)
	n.expect(n.load, NotNeeded, 0)
}

func TestDamagedRulesAreTriedOnceAndReported(t *testing.T) {
	n := newTestNode(t)
	n.shell("echo damaged >" + n.RulesPath)
	outcome := n.call(n.load)
	if !outcome.Failed() {
		t.Errorf("got %q, want a failure", outcome)
	}
	n.expect(n.load, outcome, 1)
	n.expect(n.Finish, outcome, 1)
}

// kubeadm reset deletes neither the conflist, the plugin nor the saved rules.
func TestRulesAreDeletedAfterSeveralBootsWithoutAnAgent(t *testing.T) {
	n := newTestNode(t)
	boot := func() Outcome {
		n.ns, n.RunDir = kithtest.NewNamespace(t), t.TempDir()
		return n.call(n.load)
	}
	boot()
	n.call(n.Finish)
	for i := range maxLoads {
		if got := boot(); got != Loaded {
			t.Fatalf("boot %d: got %q, want %q", i, got, Loaded)
		}
	}
	got := boot()
	if left, err := os.ReadDir(filepath.Dir(n.RulesPath)); !got.Failed() || len(left) > 0 || err != nil {
		t.Errorf("got %q and the files %v (%v), want a failure and no file", got, left, err)
	}
}

// The agent would take the missing table of the guard for a flushed ruleset.
func TestFileWithoutAGuardDoesNotCoverTheBoot(t *testing.T) {
	n := newTestNode(t)
	n.shell("echo add table inet kith_firewall >" + n.RulesPath)
	n.expect(n.load, NotNeeded, 1)
	n.shell("nft list table inet kith_firewall")
}
