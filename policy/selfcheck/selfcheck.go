// Package selfcheck detects when a node's kernel does not enforce the policies as written.
//
// The input is flow records whose kernel verdict differs from the reference evaluator's (Enqueue). For each, the
// checker reads the current policies from the compiler and simulates the flow against the kernel's rules, with no
// commit in between. It counts the remaining mismatches and reports them with their inputs (Problems, State).
//
// Invariants:
//   - A difference that is caused by a change between the packet and its record is not a mismatch.
//   - The number of flows checked per batch, and of stored mismatches, is bounded.
//
// Out of scope: recording flows (policy/flow/observe) and repairing the table (policy/enforce).
package selfcheck

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
)

const (
	// settleDelay is how long a flow waits before it is checked, so that policy changes in flight can reach the kernel.
	settleDelay = 2 * time.Second
	// maxBatchSize limits the number of flows checked together. maxAttempts limits how often one flow's check is
	// retried because the nftables table changed during the check.
	maxBatchSize, maxAttempts = 16, 10
	// maxHistory limits the length of Checker.mismatches and of Checker.passedChecks.
	maxHistory = 16
	// The minimum interval between full resyncs of the nftables table starts at minResyncInterval, and doubles up to
	// maxResyncInterval while resyncs find no drift. Resyncs are limited because they block the node's other commits.
	minResyncInterval, maxResyncInterval = 5 * time.Second, 10 * time.Minute
)

// Options holds the configuration and dependencies of a Checker.
type Options struct {
	Log  *slog.Logger
	Node string
	// QueryCompiler runs a function on the goroutine that owns the compiler, between two commits.
	QueryCompiler func(ctx context.Context, query func(*compile.Compiler)) error
	// TransactionCount returns the sequence number of the last commit, and whether the kernel is up to date with all
	// input.
	TransactionCount func() (uint64, bool)
	// Simulate simulates flows against one snapshot of the kernel's rules.
	Simulate func([]policy.Flow) ([]agentapi.NodeTrace, error)
	// Resync checks the whole table for drift and repairs it. It reports whether it found any.
	Resync func(context.Context) bool
}

// Checker re-examines flows whose kernel verdict differed from the policies.
type Checker struct {
	Options
	flowQueued task.Signal

	mu            sync.Mutex
	pending       []suspectFlow
	passedChecks  []passedCheck
	mismatches    []mismatch
	mismatchCount uint64
	lastLogged    time.Time

	// lastResync is the time of the last full resync, and resyncInterval is the minimum wait until the next resync.
	// Only the goroutine of Run uses these two fields.
	lastResync     time.Time
	resyncInterval time.Duration
}

// suspectFlow is a recorded flow whose kernel verdict differed from the policies, queued to be checked again.
type suspectFlow struct {
	flow.Record
	key      flowKey
	attempts int
}

// flowKey identifies a flow and the direction in which it was evaluated.
type flowKey struct {
	flow.Direction
	policy.Flow
}

// passedCheck records that the nftables rules matched the policies for a flow. If the kernel gives that flow the wrong
// verdict again, with no commit since the check, then the kernel is not following its installed rules.
type passedCheck struct {
	key flowKey
	// packets before this time may predate the checked rules
	settledAt time.Time
	commitSeq uint64
}

// New returns a Checker. Run starts it.
func New(o Options) *Checker { return &Checker{Options: o} }

// Enqueue queues a flow whose kernel verdict (r.Verdict) differs from the policies' verdict (r.Specified). It does not
// block. If the queue is full, it drops the flow, because a persistent fault will be reported again.
func (c *Checker) Enqueue(s flow.KernelEvent, r flow.Record) {
	d := suspectFlow{Record: r, key: flowKey{s.Direction, s.Flow()}}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.pending) < maxBatchSize && !slices.ContainsFunc(c.pending, func(w suspectFlow) bool { return w.key == d.key }) {
		c.pending = append(c.pending, d)
		c.flowQueued.Notify()
	}
}

// Run checks queued flows until ctx is canceled.
func (c *Checker) Run(ctx context.Context) error {
	queued := c.flowQueued.Subscribe()
	var recheck <-chan time.Time
	for {
		if recheck == nil && len(c.flowsWithWrongRules()) > 0 {
			recheck = time.After(recheckInterval)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-recheck:
			recheck = nil
			c.recheckWrongRules(ctx)
			continue
		case <-queued:
		}
		if !task.Sleep(ctx, settleDelay) {
			return nil
		}
		c.checkPending(ctx)
	}
}

// checkPending checks all queued flows, or requeues them if the nftables table changed during the check. If the table's
// rules differ from the policies, it resyncs the table.
func (c *Checker) checkPending(ctx context.Context) {
	c.mu.Lock()
	suspects := c.pending
	c.pending = nil
	c.mu.Unlock()
	flows := make([]policy.Flow, len(suspects))
	for i, d := range suspects {
		flows[i] = d.key.Flow
	}
	s, ok := c.simulate(ctx, flows)
	if !ok {
		c.requeue(suspects)
		return
	}
	differs := false
	for i, d := range suspects {
		differs = c.checkFlow(d, s.subsets[i], s.traces[i], s.commitSeq) || differs
	}
	if differs {
		c.resyncTable(ctx)
	}
}

// simulation holds, for each of a list of flows, the relevant policies and the path through the kernel's rules.
type simulation struct {
	subsets   []policy.Cluster
	traces    []agentapi.NodeTrace
	commitSeq uint64
}

// simulate reads the policies and the rules for flows. It returns false unless both belong to the same commit.
func (c *Checker) simulate(ctx context.Context, flows []policy.Flow) (simulation, bool) {
	var s simulation
	var after uint64
	var syncedBefore, syncedAfter bool
	err := c.QueryCompiler(ctx, func(compiler *compile.Compiler) {
		s.commitSeq, syncedBefore = c.TransactionCount()
		for _, f := range flows {
			s.subsets = append(s.subsets, compiler.ClusterSubset(f.Source, f.Destination))
		}
	})
	if err != nil {
		return simulation{}, false // the agent is shutting down
	}
	if s.traces, err = c.Simulate(flows); err != nil {
		c.Log.Warn("self-check failed to read the kernel's rules", "error", err)
		return simulation{}, false
	}
	err = c.QueryCompiler(ctx, func(*compile.Compiler) { after, syncedAfter = c.TransactionCount() })
	return s, err == nil && syncedBefore && syncedAfter && s.commitSeq == after
}

// requeue schedules flows for the next batch, up to maxAttempts times each.
func (c *Checker) requeue(suspects []suspectFlow) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range suspects {
		if d.attempts++; d.attempts < maxAttempts && len(c.pending) < maxBatchSize {
			c.pending = append(c.pending, d)
			c.flowQueued.Notify()
		}
	}
}

// checkFlow evaluates one suspect flow and records any mismatch. It reports whether the kernel's rules differ from the
// policies.
func (c *Checker) checkFlow(d suspectFlow, subset policy.Cluster, trace agentapi.NodeTrace, commitSeq uint64) bool {
	now := time.Now()
	decided, found := compareWithPolicies(c.Node, d.key.Flow, subset, trace)
	switch found {
	case resultUnknown:
		return false
	case resultMismatch:
		kernelVerdict, policyVerdict := flow.Denied, flow.Allowed
		if trace.Accepted {
			kernelVerdict, policyVerdict = policyVerdict, kernelVerdict
		}
		c.reportMismatch(d, subset, agentapi.Disagreement{
			KernelVerdict: string(kernelVerdict), PolicyVerdict: string(policyVerdict), Direction: decided.Direction.String(), Rule: trace.DroppedBy, Reason: decided.Reason,
		})
		return true
	}
	c.mu.Lock()
	i := slices.IndexFunc(c.passedChecks, func(k passedCheck) bool { return k.key == d.key })
	recurred := i >= 0 && c.passedChecks[i].commitSeq == commitSeq && d.Time.After(c.passedChecks[i].settledAt)
	if i >= 0 {
		c.passedChecks = slices.Delete(c.passedChecks, i, i+1)
	}
	c.passedChecks = append(c.passedChecks[max(0, len(c.passedChecks)-maxHistory+1):], passedCheck{d.key, now.Add(settleDelay), commitSeq})
	c.mu.Unlock()
	if recurred {
		v := policy.DecideWithPending(subset, d.key.Flow)
		decided = v.Ingress
		if d.Direction == flow.Egress {
			decided = v.Egress
		}
		c.reportMismatch(d, subset, agentapi.Disagreement{
			KernelVerdict: string(d.Verdict), PolicyVerdict: string(d.PolicyVerdict), Direction: string(d.Direction), Reason: decided.Reason, RulesAgree: true,
		})
	}
	return false
}

// resyncTable checks the whole nftables table for drift and repairs it, unless the last resync was less than
// resyncInterval ago.
func (c *Checker) resyncTable(ctx context.Context) {
	since := time.Since(c.lastResync)
	if since < c.resyncInterval {
		return
	}
	if c.Resync(ctx) || since > problems.Of(agentapi.CodeKernelDisagrees).Retention {
		c.resyncInterval = 0
	}
	c.lastResync, c.resyncInterval = time.Now(), min(max(2*c.resyncInterval, minResyncInterval), maxResyncInterval)
}
