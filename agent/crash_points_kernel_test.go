//go:build kernel

package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/ruleset"
)

// crashCaseVariable passes a crashCase, as JSON, to the process of the agent that is killed.
const crashCaseVariable = "KITH_CRASH_CASE"

// crashCase is a CNI operation on the victim pod, and the point at which the agent dies.
type crashCase struct {
	Command cni.Command
	// FailingCall, if set, returns an error. Crash points then start with that call, so they cover the rollback.
	FailingCall string
	KillAt      int // number of the crash point, from 1; zero for none

	StateDir, VictimNetns string
}

// TestCrashAtEveryPointSharesNoIPAndBypassesNoPolicy sends SIGKILL to an agent before and after each call of cni.Deps,
// and before each nftables commit. A run without a crash counts those points. The node has one IP per family for the
// victim and its successor, so a lost record shares that IP, and a leaked record stops the successor.
func TestCrashAtEveryPointSharesNoIPAndBypassesNoPolicy(t *testing.T) {
	if encoded := os.Getenv(crashCaseVariable); encoded != "" {
		runUntilKilled(t, encoded)
		return
	}
	for name, c := range map[string]crashCase{
		"ADD":                       {Command: cni.CommandAdd},
		"rollback without policies": {Command: cni.CommandAdd, FailingCall: "Gate.open"},
		"rollback of an open pod":   {Command: cni.CommandAdd, FailingCall: "Records.Commit"},
		"DEL":                       {Command: cni.CommandDel},
	} {
		t.Run(name, func(t *testing.T) {
			points := newCrashLab(t).runAgentProcess(c)
			t.Logf("%d crash points", len(points))
			// The cases mostly wait for RCU grace periods, so more can run at once than t.Parallel allows.
			var cases errgroup.Group
			cases.SetLimit(8)
			for i, point := range points {
				for _, fate := range []sandboxFate{sandboxStays, sandboxEnds} {
					c := c
					c.KillAt = i + 1
					cases.Go(func() error {
						t.Run(fmt.Sprintf("%d %s/%s", c.KillAt, point, fate), func(t *testing.T) { checkCrash(t, c, fate) })
						return nil
					})
				}
			}
			_ = cases.Wait() // the subtests report their own failures
		})
	}
}

// sandboxFate is what happens to the victim's sandbox while no agent runs.
type sandboxFate string

const (
	sandboxStays sandboxFate = "sandbox stays" // the runtime sends DEL later
	sandboxEnds  sandboxFate = "sandbox ends"  // no DEL ever arrives
)

func checkCrash(t *testing.T, c crashCase, fate sandboxFate) {
	l := newCrashLab(t)
	l.runAgentProcess(c)
	l.checkPods("without an agent")
	if fate == sandboxEnds {
		l.endSandbox(l.victim)
	}

	restarted := l.startAgent()
	l.checkPods("before the watches have synced")
	l.victim.allowedPort = changedPort // the policy has changed meanwhile
	restarted.syncWatches(l.victim.allowedPort)
	l.checkPods("after the restart")
	if record, _ := restarted.deps.Records.Get(crashKey(victimPod)); record.Complete && c.Command == cni.CommandAdd {
		l.awaitAllowedTraffic(l.victim)
	}

	err := l.add(restarted, l.successor)
	if errors.Is(err, cni.ErrExhausted) && fate == sandboxStays {
		l.del(restarted, l.victim)
		err = l.add(restarted, l.successor)
	}
	mustDo(t, "ADD the successor", err)
	l.checkNoConnections(l.successor)
	l.checkPods("after the successor's ADD")
	l.del(restarted, l.victim) // a late or repeated DEL must not affect the IP's new owner
	l.awaitAllowedTraffic(l.successor)
	l.checkPods("after the last DEL")
}

const crashPointPrefix = "crash point: "

// runAgentProcess prepares the node for a case, runs the case in another process, and returns the points that it
// passed.
func (l *crashLab) runAgentProcess(c crashCase) (points []string) {
	first := l.startAgent()
	first.syncWatches(victimPort)
	mustDo(l, "ADD the peer", l.add(first, l.peer))
	if c.Command == cni.CommandDel {
		mustDo(l, "ADD the victim", l.add(first, l.victim))
		l.awaitAllowedTraffic(l.victim)
	}
	first.stop()

	c.StateDir, c.VictimNetns = l.stateDir, l.victim.path
	encoded, err := json.Marshal(c)
	mustDo(l, "encode the case", err)
	test, _, _ := strings.Cut(l.Name(), "/")
	cmd := exec.CommandContext(l.Context(), "/proc/self/exe", "-test.run=^"+test+"$")
	cmd.Env = append(os.Environ(), crashCaseVariable+"="+string(encoded))
	var out strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &out
	l.onNode(func() { mustDo(l, "start the agent", cmd.Start()) })
	err = cmd.Wait()
	for line := range strings.Lines(out.String()) {
		if point, found := strings.CutPrefix(strings.TrimSpace(line), crashPointPrefix); found {
			points = append(points, point)
		}
	}
	endedAsPlanned := err == nil && len(points) > 0
	if c.KillAt > 0 {
		endedAsPlanned = cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() == syscall.SIGKILL
	}
	if !endedAsPlanned {
		l.Fatalf("got the result %v from the agent of %+v:\n%s", err, c, &out)
	}
	return points
}

// runUntilKilled is the agent's process. It runs in the node's network namespace.
func runUntilKilled(t *testing.T, encodedCase string) {
	k := &agentKiller{}
	mustDo(t, "decode the case", json.Unmarshal([]byte(encodedCase), &k.crashCase))
	a := startCrashAgent(t, k.StateDir, k)
	a.syncWatches(victimPort)
	k.armed.Store(k.FailingCall == "")
	defer k.armed.Store(false)
	if k.Command == cni.CommandDel {
		mustDo(t, "DEL", cni.Del(t.Context(), k.wrap(a.deps), crashKey(victimPod)))
		return
	}
	if _, err := cni.Add(t.Context(), k.wrap(a.deps), crashRequest(victimPod, k.VictimNetns)); !errors.Is(err, errFailingCall) {
		mustDo(t, "ADD", err)
	}
}

var errFailingCall = errors.New("the test fails this call")

// agentKiller counts crash points, and kills its own process at one of them. The zero value does nothing.
type agentKiller struct {
	crashCase
	armed  atomic.Bool
	passed atomic.Int64
}

func (k *agentKiller) pass(point string) {
	if !k.armed.Load() {
		return
	}
	fmt.Println(crashPointPrefix + point)
	if k.passed.Add(1) == int64(k.KillAt) {
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		select {}
	}
}

// around passes the point before a call, and returns the function that passes the point after it.
func (k *agentKiller) around(call string) func() {
	k.pass("before " + call)
	return func() { k.pass("after " + call) }
}

// callOrFail makes a call between its crash points, unless it is the case's failing call.
func (k *agentKiller) callOrFail(name string, call func() error) error {
	defer k.around(name)()
	if name == k.FailingCall {
		k.armed.Store(true)
		return errFailingCall
	}
	return call()
}

// wrap adds crash points to the dependencies. The wrappers embed no interface and no field is copied, so a new method
// does not compile until it has crash points, and a new field is nil.
func (k *agentKiller) wrap(d cni.Deps) cni.Deps {
	w := killingDeps{k, d}
	return cni.Deps{
		IPAM: w, Records: w, Gate: w, Conntrack: w, Links: killingLinks(w),
		CheckReady: func(ctx context.Context) error { defer k.around("Ready")(); return d.CheckReady(ctx) },
		MTU:        func() int { defer k.around("MTU")(); return d.MTU() },

		EndsConnectionsFirst: d.EndsConnectionsFirst, // changes nothing, so it needs no crash points
	}
}

type killingDeps struct {
	*agentKiller
	real cni.Deps
}

// killingLinks is a type of its own, because cni.Links shares method names with the other interfaces.
type killingLinks killingDeps

func (d killingDeps) Allocate(a cni.Attachment) (cni.Attachment, error) {
	defer d.around("Addresses.Allocate")()
	return d.real.IPAM.Allocate(a)
}

func (d killingDeps) Release(k cni.Key) error {
	return d.callOrFail("Addresses.Release", func() error { return d.real.IPAM.Release(k) })
}

func (d killingDeps) Available() error {
	return d.callOrFail("Addresses.Available", func() error { return d.real.IPAM.Available() })
}

func (d killingDeps) Get(k cni.Key) (cni.Attachment, bool) {
	defer d.around("Records.Get")()
	return d.real.Records.Get(k)
}

func (d killingDeps) List() []cni.Attachment {
	defer d.around("Records.List")()
	return d.real.Records.List()
}

func (d killingDeps) Commit(k cni.Key) error {
	return d.callOrFail("Records.Commit", func() error { return d.real.Records.Commit(k) })
}

func (d killingDeps) Prepare(ctx context.Context, p cni.Pod) func(cni.Attachment) error {
	defer d.around("Gate.Prepare")()
	open := d.real.Gate.Prepare(ctx, p)
	return func(a cni.Attachment) error { return d.callOrFail("Gate.open", func() error { return open(a) }) }
}

func (d killingDeps) Close(ctx context.Context, a cni.Attachment) error {
	return d.callOrFail("Gate.Close", func() error { return d.real.Gate.Close(ctx, a) })
}

func (d killingDeps) Check(ctx context.Context, a cni.Attachment) error {
	return d.callOrFail("Gate.Check", func() error { return d.real.Gate.Check(ctx, a) })
}

func (d killingDeps) DeleteConnections(ctx context.Context, ips []netip.Addr) error {
	return d.callOrFail("Connections.End", func() error { return d.real.Conntrack.DeleteConnections(ctx, ips) })
}

func (d killingLinks) Create(ctx context.Context, a cni.Attachment, open func() error) error {
	return d.callOrFail("Links.Create", func() error { return d.real.Links.Create(ctx, a, open) })
}

func (d killingLinks) Check(ctx context.Context, a cni.Attachment) error {
	return d.callOrFail("Links.Check", func() error { return d.real.Links.Check(ctx, a) })
}

func (d killingLinks) Delete(ctx context.Context, name string) error {
	return d.callOrFail("Links.Delete", func() error { return d.real.Links.Delete(ctx, name) })
}

func (d killingLinks) List(ctx context.Context) ([]string, error) {
	defer d.around("Links.List")()
	return d.real.Links.List(ctx)
}

func (d killingLinks) SandboxExists(netns string) bool {
	defer d.around("Links.SandboxExists")()
	return d.real.Links.SandboxExists(netns)
}

// killingTable has a crash point before each commit of a transition.
type killingTable struct {
	enforce.Table
	killer *agentKiller
}

func (t killingTable) Apply(ctx context.Context, tx ruleset.Transaction) error {
	return t.Table.Apply(killingContext{ctx, t.killer}, tx)
}

// killingContext relies on package nft, which checks its context once before each commit.
type killingContext struct {
	context.Context
	killer *agentKiller
}

func (c killingContext) Err() error {
	c.killer.pass("before an nftables commit")
	return c.Context.Err()
}
