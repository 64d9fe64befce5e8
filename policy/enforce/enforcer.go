// Package enforce keeps the kernel's rules as the API server's objects ask for, and lets a pod's packets pass when its
// policy is there.
//
// Input: changes of pods, namespaces, nodes and policies, from any number of goroutines (Enforcer, Input), and the CNI
// operations' attachments (the Gate). Output: transactions for the kernel's Table, and what other nodes are to know of new
// pods' addresses.
//
// Invariants: nothing is written before all input is complete; what waits for a change returns after the kernel has it; a
// change of labels takes effect after the policies that were made before it; only the addresses that a pod's node was
// granted count; a source that changes fast takes no memory for each change, and holds up no other.
//
// Out of scope: what the rules are (policy/compile), and how they are written (policy/nft).
package enforce

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/internal/fastpath"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/task"
)

// Table is the kernel's side of the ruleset.
type Table interface {
	Read(context.Context) (ruleset.Ruleset, error)
	Apply(context.Context, ruleset.Transaction) error
	// Watch returns a channel that receives after somebody else has changed the table, and is closed when ctx ends.
	Watch(context.Context) <-chan struct{}
}

// Options are who else hears of an Enforcer's writes: nobody, where a field is nil.
type Options struct {
	Written func() // is called after each attempt to write
	// Applied is called after each write that changed something, and after each that failed, with the time it took.
	Applied func(time.Duration, error)
	Names   Names
	// Offload is never called.
	//
	// Deprecated: Use FastPath.
	Offload  func(interfaces []string) error
	FastPath FastPath
	// Unsupported are the optional expressions that the kernel refuses. The table does without their rules.
	Unsupported []ruleset.Expr
}

func (o Options) newCompiler() *compile.Compiler {
	c := compile.NewCompiler()
	c.Omit(o.Unsupported)
	return c
}

// update is one thing that happened: it changes the compiler's input. Who waits for it to be in the kernel gives
// done, which is closed after the first write after which settled returns true.
type update struct {
	change  func(*compile.Compiler)
	settled func(*compile.Compiler) bool
	done    chan<- struct{}
	gone    <-chan struct{} // closed when nobody waits any more
	last    bool            // with this one, the input is complete
}

// Enforcer keeps the kernel's table as the compiler wants it. One goroutine, Run, owns the compiler; all others send
// it updates. Until every source of input has synced it keeps a table that is there already as it is, so that a restart,
// also one without an API server, leaves the last good rules alone. They need no file: what ends them ends the pods, too.
type Enforcer struct {
	log         *slog.Logger
	table       Table
	options     Options
	updates     chan update
	asked       chan func(*compile.Compiler)
	inbox       inbox         // what became of objects of the API
	woken       task.Signal   // there is something in the inbox
	begun       chan struct{} // closed when the table was read as it was found
	complete    chan struct{} // closed when the compiler has had all input once
	compiler    *compile.Compiler
	waiting     []update
	unknown     bool             // what the kernel holds must be read before the next write
	others      bool             // since somebody else was at the table, and for no other reason
	found       ruleset.Ruleset  // the table at the start, until the input is complete
	switchover  <-chan time.Time // a policy's term begins or ends
	termChanges int              // as of current.Terms
	fastPath    fastPathState

	mu      sync.Mutex
	current Enforcement
	proved  []ruleset.Proof // before this agent
}

// Enforcement is where an Enforcer stands.
type Enforcement struct {
	Enforcing bool // the kernel holds what all of the input asks for
	Apply     agentapi.Apply
	Counts    compile.Counts
	Undone    Undone
	Terms     []agentapi.Term
}

// batch bounds how many updates are taken before a write, so that a storm cannot put off a waiting pod.
const batch = 4096

// New makes an Enforcer of a table. It writes nothing before Run.
func New(log *slog.Logger, t Table, o Options) *Enforcer {
	return &Enforcer{
		log: log, table: t, options: o, begun: make(chan struct{}), complete: make(chan struct{}), updates: make(chan update, batch),
		asked: make(chan func(*compile.Compiler)), compiler: o.newCompiler(), fastPath: fastPathState{mask: fastpath.Mask(o.FastPath.Mask)},
	}
}

// Update hands in a change of the input and returns at once, unless the queue is full.
func (e *Enforcer) Update(change func(*compile.Compiler)) { e.updates <- update{change: change} }

// Put hands in what became of an object of the API, for what was handed in of it before and not taken yet. It returns at
// once.
func (e *Enforcer) Put(object any, change func(*compile.Compiler)) {
	e.inbox.put(object, change)
	e.woken.Notify()
}

// Complete marks that with the updates handed in so far the input is complete. It is called once. It goes through the
// same queue as they do: an incomplete input must never be written.
func (e *Enforcer) Complete() { e.updates <- update{change: func(*compile.Compiler) {}, last: true} }

// Completed reports whether the input has been complete: since then the table is written.
func (e *Enforcer) Completed() bool {
	select {
	case <-e.complete:
		return true
	default:
		return false
	}
}

// Await hands in a change and returns when the kernel holds what settled asks for, or ctx ends.
func (e *Enforcer) Await(ctx context.Context, change func(*compile.Compiler), settled func(*compile.Compiler) bool) error {
	done := make(chan struct{})
	select {
	case e.updates <- update{change: change, settled: settled, done: done, gone: ctx.Done()}:
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Enforcement returns where the enforcer stands.
func (e *Enforcer) Enforcement() Enforcement {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.current
}

// Run keeps the table until ctx ends. An error is one that a new start may mend.
func (e *Enforcer) Run(ctx context.Context) error {
	for _, omitted := range e.options.Unsupported {
		e.log.Info("the kernel refuses an optional nftables rule, as it may in a user namespace; continuing without it", "rule", omitted.String())
	}
	foreign, woken := e.table.Watch(ctx), e.woken.Subscribe()
	if err := e.begin(ctx); err != nil {
		return err
	}
	close(e.begun)
	var pauses task.Backoff
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case u := <-e.updates:
			e.take(u)
		case question := <-e.asked:
			question(e.compiler)
			continue
		case <-woken:
			e.take(update{change: func(*compile.Compiler) {}})
		case _, open := <-foreign:
			if !open && ctx.Err() == nil {
				return errors.New("the nftables event subscription ended")
			}
			e.suspect()
			e.fastPath.tampered = true
		case <-e.fastPath.resume:
			e.prepareFastPath()
			continue
		case p := <-e.fastPath.prepared:
			e.resumeFastPath(ctx, p)
			continue
		case <-e.switchover:
		case <-retry:
		}
		if !e.Completed() {
			if err := e.hold(ctx); err != nil {
				return err
			}
			continue
		}
		if err := e.write(ctx); err != nil {
			retry = time.After(pauses.Next())
			continue
		}
		pauses.Reset()
		retry = nil
	}
}

// take applies an update and those that queue behind it, each with what is in the inbox: who waits for an update may count on
// what was handed in before.
func (e *Enforcer) take(u update) {
	for n := 1; ; n++ {
		e.inbox.drain(e.compiler)
		u.change(e.compiler)
		if u.last {
			e.unknown, e.others, e.found = true, false, ruleset.Ruleset{}
			close(e.complete)
		}
		if u.done != nil {
			e.waiting = append(e.waiting, u)
		}
		if n == batch {
			return
		}
		select {
		case u = <-e.updates:
		default:
			return
		}
	}
}

// write brings the kernel to what the compiler wants: by the compiler's own difference, or, where the kernel's state
// is not known, by reading it.
func (e *Enforcer) write(ctx context.Context) error {
	begin := time.Now()
	e.keepTime(begin)
	transaction, lost := e.compiler.Commit(), made
	var err error
	if e.unknown {
		lost = every
		transaction, err = e.difference(ctx, transaction)
	}
	if err == nil {
		transaction = e.fastPath.suspend(transaction)
	}
	if err == nil && !transaction.Empty() {
		err = e.table.Apply(ctx, transaction)
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		e.log.Error("failed to apply the nftables ruleset", "error", err)
	}
	e.unknown = err != nil
	e.record(transaction, begin, err)
	if e.options.Applied != nil && (err != nil || !transaction.Empty()) && ctx.Err() == nil {
		e.options.Applied(time.Since(begin), err)
	}
	if e.options.Written != nil {
		e.options.Written()
	}
	if err == nil {
		e.fastPath.scheduleResume(transaction)
		e.written(ctx, lost(transaction))
	}
	return err
}

// written wakes those who wait for a write, and has written again what sets have lost by it.
func (e *Enforcer) written(ctx context.Context, lost func(set string) bool) {
	names := e.options.Names
	if names != nil {
		names.Listen(e.compiler.Listeners())
	}
	e.release()
	if names != nil && lost != nil {
		names.Restore(ctx, lost)
	}
}

// difference is what the kernel lacks, or has too much. Of that, own is what the compiler has just changed.
func (e *Enforcer) difference(ctx context.Context, own ruleset.Transaction) (ruleset.Transaction, error) {
	have, err := e.table.Read(ctx)
	if err != nil {
		e.others = false // from now on nobody knows which of it others did, and what is not written yet
		return ruleset.Transaction{}, fmt.Errorf("read table: %w", err)
	}
	want := e.compiler.Ruleset()
	e.fastPath.mask.Put(want, e.fastPath.generation)
	all := ruleset.Diff(have, want)
	e.undo(have, all, own)
	return all, nil
}

func (e *Enforcer) record(t ruleset.Transaction, begin time.Time, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.current.Enforcing = err == nil
	e.current.Counts = e.compiler.Counts()
	if n := e.compiler.TermChanges(); err == nil && n != e.termChanges {
		e.current.Terms, e.termChanges = termsOf(e.compiler), n
	}
	apply := &e.current.Apply
	apply.Error = ""
	if err != nil {
		apply.Error = err.Error()
		return
	}
	if t.Empty() {
		return
	}
	apply.At, apply.Duration = begin, time.Since(begin)
	apply.Transactions++
	apply.Writes += uint64(t.Size())
}

// release wakes those whose change is in the kernel.
func (e *Enforcer) release() {
	still := e.waiting[:0]
	for _, u := range e.waiting {
		select {
		case <-u.gone:
			continue
		default:
		}
		if u.settled(e.compiler) {
			close(u.done)
			continue
		}
		still = append(still, u)
	}
	clear(e.waiting[len(still):])
	e.waiting = still
}
