// Package selfcheck finds out whether a node's kernel does what the policies say.
//
// Input: records of connections with which the kernel did something else than the specification says (Take). It is asked again about
// each of them: the compiler for its policies, and the kernel's rules for what they do, both between the same two writes. Output: what
// disagrees, with all that was decided on, counted and kept for people (Problems, State).
//
// Invariants: what differed only because something changed between packet and record is no disagreement; at most so many connections are
// looked at in a turn, and so many disagreements are kept, whatever comes.
//
// Out of scope: who records (policy/observe), and what puts the table right (policy/enforce).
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
	// settle is how long changes that were on their way have to arrive before we look.
	settle = 2 * time.Second
	// mostAtOnce bounds what is looked at in a turn, and mostTurns how often one connection is, while the table changes all the time.
	mostAtOnce, mostTurns = 16, 10
	// mostKept bounds the disagreements, and the looks at which all agreed, that are remembered.
	mostKept = 16
	// compareAgain is the least time between two comparisons of the whole table, and compareSeldom that to which it grows while they
	// find nothing: each costs the node some time in which it writes nothing else.
	compareAgain, compareSeldom = 5 * time.Second, 10 * time.Minute
	// remembered is for how long a disagreement is a problem.
	remembered = time.Hour
)

// Options are a Checker's surroundings.
type Options struct {
	Log  *slog.Logger
	Node string
	// Ask has a question answered by the owner of the compiler, between two writes.
	Ask func(ctx context.Context, question func(*compile.Compiler)) error
	// Written returns the number of the last write, and whether the kernel holds what all input asks for.
	Written func() (uint64, bool)
	// Pass takes flows through the rules that the kernel has, all of one moment.
	Pass func([]policy.Flow) ([]agentapi.Passage, error)
	// Compare compares the whole table with what it should be, and puts it right. It reports whether something was wrong.
	Compare func(context.Context) bool
}

// Checker looks again at what was recorded.
type Checker struct {
	Options
	came task.Signal

	mu      sync.Mutex
	waiting []doubt
	calm    []calm
	kept    []agentapi.Disagreement
	total   uint64
	logged  time.Time

	// Of the goroutine that looks: when the table was compared, and how long it is not after that.
	compared time.Time
	rest     time.Duration
}

// doubt is a connection that may not have fared as the policies say.
type doubt struct {
	flow.Record
	at    end
	turns int
}

// end is a flow at one of its ends.
type end struct {
	flow.End
	policy.Flow
}

// calm is a look at which rules and policies agreed. If the kernel goes on to do something else, and nothing was written since, then
// it does not do what its rules say.
type calm struct {
	at      end
	seen    time.Time
	written uint64
}

// New makes a Checker. It looks at nothing before Run.
func New(o Options) *Checker { return &Checker{Options: o} }

// Take takes a connection and its record, of which Verdict and Specified differ. It returns at once. What finds no room is not looked
// at: what goes wrong for long comes again.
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

// Run looks at what comes until ctx ends.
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

// look asks about all that waits.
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
		return // the agent ends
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

// again has what something was written between looked at in the next turn.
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

// judge says what became of a doubt. It reports whether the kernel's rules differ from the policies.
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

// compareAll has the whole table compared, unless that was just done.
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
