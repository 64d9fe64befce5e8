// Package observe records what a node's policies allow and deny: it joins what the kernel reports of connections and packets with
// whose the addresses are and what policy.Decide says of them.
//
// Input: denied packets, connections that begin and end (Options), the nodes (SetNetwork), and the compiler's state (Ask). Output:
// flow.Records, newest kept, for any number of readers.
//
// Invariants: at most so many different connections are explained in a turn, whatever comes; the others are counted. Records take as
// much memory as Options say, half of it for what is denied. A reader that is slow misses records, learns how many, and holds up
// nobody.
//
// Out of scope: which rules report (policy/compile), and how reports and records travel (policy/flow/hear, policy/flow/stream).
package observe

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/task"
)

const (
	// pause is the time between two questions to the compiler; the others are how much of what was denied and of what was allowed
	// is explained in it.
	pause       = 200 * time.Millisecond
	mostDenied  = 100
	mostAllowed = 200
	// mostOver bounds how many ends of connections wait for their records.
	mostOver = 1 << 14
)

// Why records can be missing.
const (
	tooMany   = "the node's limit of records per second was exceeded"
	unheard   = "the agent's NFLOG buffer overflowed"
	uncounted = "this is a lower bound; the connection rate was so high that only a sample is recorded"
	tooSlow   = "the client read them too slowly"
)

// Options are an Observer's surroundings.
type Options struct {
	Log    *slog.Logger
	Node   string
	Memory int // for records, in bytes; 0: nothing is recorded
	// Able returns what the kernel lacks for reports of denied packets, or nil.
	Able func() error
	// Denied hands on what is denied, and how many reports were lost, until ctx ends or it fails.
	Denied func(ctx context.Context, take func(all []flow.Sight, lost uint64)) error
	// Connections hands on which begin and end, and how often some were missed; nil: what is allowed is not recorded.
	Connections func(ctx context.Context, take func(all []flow.Event, missed uint64)) error
	// Ask has a question answered by the owner of the compiler.
	Ask func(ctx context.Context, question func(*compile.Compiler)) error
	// Differs takes what the kernel did otherwise than policies say; nil: nobody wants to know. It returns at once.
	Differs func(flow.Sight, flow.Record)
	// NameOf returns the name that a pod asked for when a name server answered with an address, if that is known; nil: it never is.
	NameOf func(pod, address netip.Addr) string
	// Tell sends a note to the node of a pod, whose Observer is to Hear it; nil: no other node learns of anything. It returns at once.
	Tell func(pod netip.Addr, note []byte)
}

// Observer keeps a node's records.
type Observer struct {
	Options
	able    func() error
	came    task.Signal // there is something to explain
	changed task.Signal // there are new records

	mu              sync.Mutex
	denied, allowed *backlog
	heard           *backlog // the records of claims; nil: there is no memory for them
	claims          []claim
	problems        map[string]string // by what is not heard of
	pods            []netip.Prefix    // this node's
	own             []netip.Addr      // the node's
	audited         map[flow.Verdict]uint64
	sampled         uint64

	explainer explainer // of the goroutine that explains
}

// New makes an Observer. It does nothing before Run.
func New(o Options) *Observer {
	out := &Observer{Options: o, able: sync.OnceValue(o.Able), problems: map[string]string{}, audited: map[flow.Verdict]uint64{}, explainer: newExplainer(o.Node, o.NameOf)}
	denied := o.Memory / 2
	if denied > 2*memoryHeard {
		denied -= memoryHeard
		out.heard = newBacklog(flow.Denied, 0, memoryHeard)
	}
	out.denied, out.allowed = newBacklog(flow.Denied, mostDenied, denied), newBacklog(flow.Allowed, mostAllowed, o.Memory/2)
	return out
}

func (o *Observer) backlogs() []*backlog {
	if o.heard == nil {
		return []*backlog{o.denied, o.allowed}
	}
	return []*backlog{o.denied, o.allowed, o.heard}
}

// SetNetwork says where this node's pods are.
func (o *Observer) SetNetwork(n compile.Network) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, node := range n.Nodes {
		if node.Name == o.Node {
			o.pods, o.own = node.PodCIDRs, node.All()
		}
	}
}

// Reports says whether rules are to report what they deny.
func (o *Observer) Reports() bool { return o.Memory > 0 && o.able() == nil }

// Problems returns Diagnostics as text.
func (o *Observer) Problems() []string { return agentapi.ProblemTexts(o.Diagnostics()) }

// Diagnostics reports why something is not recorded that should be.
func (o *Observer) Diagnostics() []agentapi.Problem {
	if o.Memory == 0 {
		return nil
	}
	if err := o.able(); err != nil {
		return []agentapi.Problem{{
			Code: agentapi.CodeKernelFeatureMissing, Severity: agentapi.SeverityWarning,
			Detail: err.Error(),
			Effect: "`kith flows` has no records of this node.",
			Remedy: "Load the module on the host, or use a kernel that has it, and restart the agent.",
		}}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	var out []agentapi.Problem
	for _, what := range slices.Sorted(maps.Keys(o.problems)) {
		out = append(out, agentapi.Problem{
			Code: agentapi.CodeFlowRecordingFailed, Severity: agentapi.SeverityWarning,
			Detail: o.problems[what],
			Effect: "`kith flows` has no records of this node's " + what + ".",
			Remedy: "The agent keeps retrying. If this persists, check the node's kernel modules and other users of NFLOG.",
		})
	}
	return out
}

// Audited returns how many connections and packets the policies in audit mode would have denied, and how many allowed, where that is
// not what became of them.
func (o *Observer) Audited() (denied, allowed uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.audited[flow.Denied], o.audited[flow.Allowed]
}

// Sampled returns how often connections began that have no record, because there were too many to hear of each.
func (o *Observer) Sampled() uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.sampled
}

// Run records until ctx ends.
func (o *Observer) Run(ctx context.Context) error {
	if !o.Reports() {
		if o.Memory > 0 {
			o.Log.Warn("flow recording is unavailable; kith flows has no records of this node", "error", o.able())
		}
		return nil
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { o.record(ctx); return nil })
	g.Go(func() error {
		o.hear(ctx, "denied packets", func(heard func()) error {
			return o.Denied(ctx, func(all []flow.Sight, lost uint64) { heard(); o.takeDenied(all, lost) })
		})
		return nil
	})
	if o.Connections != nil {
		g.Go(func() error {
			o.hear(ctx, "connections", func(heard func()) error {
				return o.Connections(ctx, func(all []flow.Event, missed uint64) { heard(); o.takeEvents(all, missed) })
			})
			return nil
		})
	}
	return g.Wait()
}

// hear listens, and begins again when that fails.
func (o *Observer) hear(ctx context.Context, what string, listen func(heard func()) error) {
	var pauses task.Backoff
	for ctx.Err() == nil {
		err := listen(func() { pauses.Reset(); o.setProblem(what, nil) })
		if ctx.Err() != nil {
			return
		}
		if err == nil {
			err = errors.New("the kernel's event stream ended")
		}
		o.setProblem(what, err)
		o.Log.Warn("failed to receive flow events from the kernel; retrying", "of", what, "error", err)
		select {
		case <-ctx.Done():
		case <-time.After(pauses.Next()):
		}
	}
}

func (o *Observer) setProblem(what string, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.problems, what)
	if err != nil {
		o.problems[what] = err.Error()
	}
}

// takeDenied notes what is to be explained, and returns at once.
func (o *Observer) takeDenied(all []flow.Sight, lost uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, s := range all {
		o.denied.take(s)
	}
	if lost > 0 {
		o.denied.lost[unheard] += lost
	}
	o.came.Notify()
}

// takeEvents does so for connections of this node's pods, at each end that is one. What the node itself has to do with its pods is
// left out: policies do not decide on it, and the kubelet's probes are many.
func (o *Observer) takeEvents(all []flow.Event, missed uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, e := range all {
		if slices.Contains(o.own, e.Source.Addr()) || slices.Contains(o.own, e.Destination.Addr()) {
			continue
		}
		for _, end := range []struct {
			flow.End
			netip.AddrPort
		}{{flow.Egress, e.Source}, {flow.Ingress, e.Destination}} {
			switch {
			case !slices.ContainsFunc(o.pods, func(p netip.Prefix) bool { return p.Contains(end.Addr()) }):
			case e.Ending != nil:
				o.allowed.end(end.End, e)
			default:
				o.allowed.take(flow.Sight{At: e.At, End: end.End, Connection: e.Connection})
			}
		}
	}
	if missed > 0 {
		o.allowed.lost[uncounted] += missed
		o.sampled += missed
	}
	if len(o.allowed.waiting)+len(o.allowed.over)+len(o.allowed.lost) > 0 {
		o.came.Notify()
	}
}

// record makes records of what waits, turn by turn.
func (o *Observer) record(ctx context.Context) {
	came := o.came.Subscribe()
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-came:
		case <-again:
		}
		again = nil
		if o.explain(ctx) {
			again = time.After(flow.Window)
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
}

// explain makes records of what waits now. It reports whether the rings are to be looked at again.
func (o *Observer) explain(ctx context.Context) (more bool) {
	backlogs := o.backlogs()
	turns, parts := make([]turn, len(backlogs)), make([][]policy.Cluster, len(backlogs))
	sights := 0
	o.mu.Lock()
	for i, b := range backlogs {
		turns[i] = b.begin()
		sights += len(turns[i].waiting)
	}
	o.mu.Unlock()
	if sights > 0 {
		err := o.Ask(ctx, func(c *compile.Compiler) {
			for i, t := range turns {
				for _, s := range t.waiting {
					parts[i] = append(parts[i], c.Part(s.Source.Addr(), s.Destination.Addr()))
				}
			}
		})
		if err != nil {
			return false // the agent ends
		}
	}
	if o.explainClaims(ctx) != nil {
		return false
	}
	now := time.Now()
	for i, b := range backlogs {
		records := make([]flow.Record, len(parts[i]))
		for j, part := range parts[i] {
			records[j] = o.explainer.record(b.verdict, turns[i].waiting[j], part)
			if records[j].Specified != "" && o.Differs != nil {
				o.Differs(turns[i].waiting[j], records[j])
			}
		}
		o.tell(turns[i].waiting, records)
		o.mu.Lock()
		for j, r := range records {
			if r.Audit != nil {
				o.audited[r.Audit.Verdict] += turns[i].counts[key(turns[i].waiting[j])]
			}
		}
		more = b.finish(turns[i], records, o.Node, now) || more
		o.mu.Unlock()
	}
	o.changed.Notify()
	return more
}
