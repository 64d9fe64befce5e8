// Package selfcheck detects when a node's kernel does not enforce the policies as written.
//
// The input is flow records whose kernel verdict differs from the reference evaluator's (Take). For each, the checker
// reads the current policies from the compiler and simulates the flow against the kernel's rules, with no commit in
// between. It counts the remaining mismatches and reports them with their inputs (Diagnostics, State).
//
// Invariants:
//   - A difference that is caused by a change between the packet and its record is not a mismatch.
//   - The number of flows checked per batch, and of stored mismatches, is bounded.
//
// Out of scope: recording flows (policy/observe) and repairing the table (policy/enforce).
package selfcheck

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/task"
)

const (
	// settleDelay lets changes in flight reach the kernel before a flow is checked.
	settle = 2 * time.Second
	// maxBatchSize limits the flows checked at once. maxAttempts limits the checks of one flow while the table keeps
	// changing.
	mostAtOnce, mostTurns = 16, 10
	// maxHistory limits both the stored mismatches and the stored passed checks.
	mostKept = 16
	// The interval between full resyncs of the table grows from minResyncInterval to maxResyncInterval while they find
	// no drift. A resync blocks the node's other commits.
	compareAgain, compareSeldom = 5 * time.Second, 10 * time.Minute
	// problemTTL is how long a mismatch is reported as a problem.
	remembered = time.Hour
)

// Options holds the configuration and dependencies of a Checker.
type Options struct {
	Log  *slog.Logger
	Node string
	// Ask runs a function on the goroutine that owns the compiler, between two commits.
	Ask func(ctx context.Context, question func(*compile.Compiler)) error
	// Written returns the sequence number of the last commit, and whether the kernel is up to date with all input.
	Written func() (uint64, bool)
	// Pass simulates flows against one snapshot of the kernel's rules.
	Pass func([]policy.Flow) ([]agentapi.Passage, error)
	// Compare checks the whole table for drift and repairs it. It reports whether it found any.
	Compare func(context.Context) bool
}

// Checker re-examines flows whose kernel verdict differed from the policies.
type Checker struct {
	Options
	came task.Signal

	mu      sync.Mutex
	waiting []doubt
	calm    []calm
	kept    []agentapi.Disagreement
	total   uint64
	logged  time.Time

	// The time of the last full resync, and the minimum interval until the next. Only the goroutine of Run uses them.
	compared time.Time
	rest     time.Duration
}

// suspectFlow is a recorded flow whose kernel verdict differed from the policies, and that awaits a check.
type doubt struct {
	flow.Record
	at    end
	turns int
}

// flowKey identifies a flow and the direction in which it was evaluated.
type end struct {
	flow.End
	policy.Flow
}

// passedCheck records that the rules matched the policies for a flow. If the kernel gives the wrong verdict again with
// no commit in between, it is not following its own rules.
type calm struct {
	at      end
	seen    time.Time
	written uint64
}

// New returns a Checker. Run starts it.
func New(o Options) *Checker { return &Checker{Options: o} }

// Take queues a flow whose record has a Verdict that differs from Specified. It does not block. If the queue is full,
// it drops the flow, since a lasting fault will recur.
func (c *Checker) Take(s flow.Sight, r flow.Record) {
	d := doubt{Record: r, at: end{s.End, policy.Flow{
		Source: s.Source.Addr(), Destination: s.Destination.Addr(), Protocol: identity.Protocol(s.Protocol), Port: s.Destination.Port(), Hairpin: s.ViaService(),
	}}}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.waiting) < mostAtOnce && !slices.ContainsFunc(c.waiting, func(w doubt) bool { return w.at == d.at }) {
		c.waiting = append(c.waiting, d)
		c.came.Notify()
	}
}

// Run checks queued flows until ctx is canceled.
func (c *Checker) Run(ctx context.Context) error {
	came := c.came.Subscribe()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-came:
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(settle):
		}
		c.look(ctx)
	}
}

// checkPending checks all queued flows, or requeues them if the table changed meanwhile. It resyncs the table if its
// rules differ from the policies.
func (c *Checker) look(ctx context.Context) {
	c.mu.Lock()
	doubts := c.waiting
	c.waiting = nil
	c.mu.Unlock()
	flows, parts := make([]policy.Flow, len(doubts)), make([]policy.Cluster, len(doubts))
	for i, d := range doubts {
		flows[i] = d.at.Flow
	}
	var before, after uint64
	var holds, still bool
	err := c.Ask(ctx, func(now *compile.Compiler) {
		before, holds = c.Written()
		for i, f := range flows {
			parts[i] = now.Part(f.Source, f.Destination)
		}
	})
	if err != nil {
		return // the agent is shutting down
	}
	does, err := c.Pass(flows)
	if err != nil {
		c.Log.Warn("self-check failed to read the kernel's rules", "error", err)
	} else if c.Ask(ctx, func(*compile.Compiler) { after, still = c.Written() }) != nil {
		return
	}
	if err != nil || !holds || !still || before != after {
		c.again(doubts)
		return
	}
	differs := false
	for i, d := range doubts {
		differs = c.judge(d, parts[i], does[i], before) || differs
	}
	if differs {
		c.compareAll(ctx)
	}
}

// requeue schedules flows for the next batch, up to maxAttempts times each.
func (c *Checker) again(doubts []doubt) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range doubts {
		if d.turns++; d.turns < mostTurns && len(c.waiting) < mostAtOnce {
			c.waiting = append(c.waiting, d)
			c.came.Notify()
		}
	}
}

// checkFlow evaluates one suspect flow and records any mismatch. It reports whether the kernel's rules differ from the
// policies.
func (c *Checker) judge(d doubt, part policy.Cluster, does agentapi.Passage, written uint64) bool {
	now := time.Now()
	decided, found := compare(c.Node, d.at.Flow, part, does)
	switch found {
	case unclear:
		return false
	case differ:
		did, said := flow.Denied, flow.Allowed
		if does.Passes {
			did, said = said, did
		}
		c.keep(d, part, agentapi.Disagreement{
			Kernel: string(did), Specified: string(said), End: decided.Direction.String(), Rule: does.DroppedBy, Reason: decided.Reason,
		})
		return true
	}
	c.mu.Lock()
	i := slices.IndexFunc(c.calm, func(k calm) bool { return k.at == d.at })
	goesOn := i >= 0 && c.calm[i].written == written && d.Time.After(c.calm[i].seen)
	if i >= 0 {
		c.calm = slices.Delete(c.calm, i, i+1)
	}
	c.calm = append(c.calm[max(0, len(c.calm)-mostKept+1):], calm{d.at, now.Add(settle), written})
	c.mu.Unlock()
	if goesOn {
		v := policy.Decide(part, d.at.Flow)
		decided = v.Ingress
		if d.End == flow.Egress {
			decided = v.Egress
		}
		c.keep(d, part, agentapi.Disagreement{
			Kernel: string(d.Verdict), Specified: string(d.Specified), End: string(d.End), Reason: decided.Reason, RulesAgree: true,
		})
	}
	return false
}

// resyncTable checks the whole table for drift, unless that was done too recently.
func (c *Checker) compareAll(ctx context.Context) {
	since := time.Since(c.compared)
	if since < c.rest {
		return
	}
	if c.Compare(ctx) || since > remembered {
		c.rest = 0
	}
	c.compared, c.rest = time.Now(), min(max(2*c.rest, compareAgain), compareSeldom)
}
