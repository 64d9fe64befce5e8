// Package enforce reconciles the node's nftables table with the cluster's policies, and blocks a new pod's traffic
// until its policies are applied.
//
// Input: changes of pods, namespaces, nodes and policies, from any number of goroutines (Enforcer, Input), and the
// attachments of CNI operations (NewGate). Output: transactions for the kernel's Table, and announcements of new pod
// IPs to other nodes.
//
// Invariants:
//   - Until all watches have synced, the enforcer only preserves the table found at startup, or installs a deny-all
//     table if there is none.
//   - Await succeeds only after the change has been committed to the kernel.
//   - No call blocks once Run has returned.
//   - A label change that could widen access waits for earlier policy changes, however long that takes. A new pod
//     without an IP, whose labels have no effect yet, may instead wait until it is bound to another node or starts.
//   - Once the watches have synced, a label change revokes access within five seconds, even while it waits.
//   - A pod's IPs are trusted only if they lie in its node's pod CIDRs.
//   - An object that changes rapidly uses no memory per change, and delays no other source.
//
// Out of scope: what the rules are (policy/compile), and how they are written (policy/nft).
package enforce

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/internal/fastpath"
	"github.com/kithnet/kith/policy/ruleset"
)

// Table reads, writes and watches the kernel's nftables table.
type Table interface {
	Read(context.Context) (ruleset.Ruleset, error)
	Apply(context.Context, ruleset.Transaction) error
	// Watch returns a channel that receives a value after another process has changed the table. It is closed when ctx
	// is done.
	Watch(context.Context) <-chan struct{}
}

// Options configure an Enforcer. All fields are optional.
type Options struct {
	// BeforeChange is called before the compiler's state changes. If it returns a channel, the Enforcer only answers
	// queries until that channel is closed.
	BeforeChange func(context.Context) <-chan struct{}
	AfterWrite   func() // called after each write attempt
	// OnApply is called with the elapsed time after each write that changed something or failed.
	OnApply func(time.Duration, error)
	// OnRevocations is called after each write attempt, with the ways in which it may have denied open connections.
	OnRevocations func(compile.Revocations)
	DNS           DNSTracker
	// InspectAllDNS makes DNS inspect the DNS responses of pods without FQDN rules too.
	InspectAllDNS bool
	FastPath      FastPath
	// UnsupportedExprs lists the optional expressions that the kernel rejects. Rules that use them are omitted.
	UnsupportedExprs []ruleset.Expr
	// ClosingPeriod is passed to [compile.Compiler.SetClosingPeriod].
	ClosingPeriod time.Duration
}

func (o Options) newCompiler() *compile.Compiler {
	c := compile.NewCompiler()
	c.OmitUnsupported(o.UnsupportedExprs)
	c.SetClosingPeriod(o.ClosingPeriod)
	return c
}

// queuedUpdate is a change of the compiler's input. If a caller waits for it, done is closed after the first write for
// which isApplied returns true.
type queuedUpdate struct {
	change      func(*compile.Compiler)
	isApplied   func(*compile.Compiler) bool
	done        chan<- struct{}
	canceled    <-chan struct{} // closed when the caller has stopped waiting
	marksSynced bool            // this update marks the end of the initial sync of all watches
}

// Enforcer keeps the kernel's table equal to the compiler's ruleset. Only the goroutine of Run uses the compiler; other
// goroutines send it updates.
//
// Until every input source has synced, an existing table is preserved, so a restarted agent keeps the last good rules
// even without an API server. The rules need no copy on disk, because a reboot that clears them also stops the pods.
type Enforcer struct {
	log              *slog.Logger
	table            Table
	options          Options
	updates          chan queuedUpdate
	queries          chan func(*compile.Compiler)
	pendingChanges   coalescingQueue // latest unapplied change of each API object
	wakeup           task.Signal     // signaled when pendingChanges is not empty
	startupTableRead chan struct{}   // closed once the table has been read at startup
	synced           chan struct{}   // closed once the compiler has received the initial input of all sources
	stopped          chan struct{}   // closed when Run returns
	stopErr          error           // why Run has returned; set before stopped is closed
	compiler         *compile.Compiler
	waiters          []queuedUpdate
	needResync       bool // kernel state is unknown: read and diff it before the next write
	externalChange   bool // only another process caused needResync, so differences are reported as drift
	// table found at startup; external changes are reverted to it until all watches have synced
	startupRuleset      ruleset.Ruleset
	scheduleTimer       <-chan time.Time // fires when a scheduled policy starts or expires
	closingTimer        <-chan time.Time // fires when a deleted pod's closing period ends
	seenScheduleVersion int              // value of Compiler.WindowChangeCount when status.Windows was last refreshed
	fastPath            fastPathState

	mu              sync.Mutex
	status          Status
	startupPathMTUs []ruleset.ConfirmedMTU // confirmed path MTUs found in the table at startup
}

// Status is the status of an Enforcer.
type Status struct {
	Enforcing bool // all watches have synced, and the last write succeeded
	Apply     agentapi.ApplyStats
	Counts    compile.Counts
	Drift     Drift
	Windows   []agentapi.EnforcementWindow
}

// maxUpdatesPerWrite limits the updates applied before a write, so that an event storm cannot delay a waiting pod
// indefinitely.
const maxUpdatesPerWrite = 4096

// New returns an Enforcer for a table. It writes nothing until Run is called.
func New(log *slog.Logger, t Table, o Options) *Enforcer {
	return &Enforcer{
		log: log, table: t, options: o, startupTableRead: make(chan struct{}), synced: make(chan struct{}), updates: make(chan queuedUpdate, maxUpdatesPerWrite),
		stopped: make(chan struct{}), queries: make(chan func(*compile.Compiler)), compiler: o.newCompiler(), fastPath: fastPathState{mask: fastpath.Mask(o.FastPath.Mask)},
	}
}

// Update queues a change of the compiler's input. It blocks only while the queue is full and Run has not returned.
func (e *Enforcer) Update(change func(*compile.Compiler)) { e.enqueue(queuedUpdate{change: change}) }

// enqueue queues u, unless its caller stops waiting or Run returns first.
func (e *Enforcer) enqueue(u queuedUpdate) {
	select {
	case e.updates <- u:
	case <-u.canceled:
	case <-e.stopped:
	}
}

// put queues a change of an API object, and replaces any queued change of the same object. It never blocks.
func (e *Enforcer) put(object any, change func(*compile.Compiler)) {
	e.pendingChanges.put(objectChange{object, change})
	e.wakeup.Notify()
}

// PutAll is like calling put for each object in any order, but the changes reach the kernel in one write.
func (e *Enforcer) PutAll(changes map[any]func(*compile.Compiler)) {
	all := make([]objectChange, 0, len(changes))
	for object, change := range changes {
		all = append(all, objectChange{object, change})
	}
	e.pendingChanges.put(all...)
	e.wakeup.Notify()
}

// MarkSynced signals that all watches have delivered their initial state, so that the enforcer may start writing. It
// must be called exactly once. The signal goes through the update queue, so it takes effect only after all earlier
// updates.
func (e *Enforcer) MarkSynced() {
	e.enqueue(queuedUpdate{change: func(*compile.Compiler) {}, marksSynced: true})
}

// HasSynced reports whether MarkSynced has taken effect: all watches have synced, and the enforcer writes the
// compiler's ruleset.
func (e *Enforcer) HasSynced() bool {
	select {
	case <-e.synced:
		return true
	default:
		return false
	}
}

// Await queues a change, and returns after the first successful write for which settled returns true. It fails if ctx
// is done or Run returns first.
func (e *Enforcer) Await(ctx context.Context, change func(*compile.Compiler), settled func(*compile.Compiler) bool) error {
	done := make(chan struct{})
	e.enqueue(queuedUpdate{change: change, isApplied: settled, done: done, canceled: ctx.Done()})
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-e.stopped:
		return e.stopErr
	}
}

// Status returns the enforcer's current status.
func (e *Enforcer) Status() Status {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.status
}

// Run reconciles the table until ctx is done. It must be called at most once. If it returns an error, a restart of the
// agent may help.
func (e *Enforcer) Run(ctx context.Context) error {
	err := e.reconcile(ctx)
	// The callers' error includes the cause, because one of them may be the first task to report its failure.
	e.stopErr = fmt.Errorf("the policy enforcer has stopped: %w", cmp.Or(err, ctx.Err()))
	close(e.stopped)
	return err
}

func (e *Enforcer) reconcile(ctx context.Context) error {
	for _, omitted := range e.options.UnsupportedExprs {
		e.log.Info("the kernel refuses an optional nftables rule, as it may in a user namespace; continuing without it", "rule", omitted.String())
	}
	externalChanges, woken := e.table.Watch(ctx), e.wakeup.Subscribe()
	if err := e.loadStartupTable(ctx); err != nil {
		return err
	}
	close(e.startupTableRead)
	var backoff task.Backoff
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case u := <-e.updates:
			e.announceChange(ctx)
			e.applyUpdates(u)
		case query := <-e.queries:
			query(e.compiler)
			continue
		case <-woken:
			e.announceChange(ctx)
			e.applyUpdates(queuedUpdate{change: func(*compile.Compiler) {}})
		case _, open := <-externalChanges:
			if !open && ctx.Err() == nil {
				return errors.New("the nftables event subscription ended")
			}
			e.requestResync()
			e.fastPath.tampered = true
		case <-e.fastPath.resumeTimer:
			e.prepareFastPath()
			continue
		case p := <-e.fastPath.preparationResult:
			e.resumeFastPath(ctx, p)
			continue
		case <-e.scheduleTimer:
			e.announceChange(ctx)
		case <-e.closingTimer:
			e.announceChange(ctx)
		case <-retry:
		}
		if !e.HasSynced() {
			if err := e.restoreStartupTable(ctx); err != nil {
				return err
			}
			continue
		}
		if err := e.writeTable(ctx); err != nil {
			retry = time.After(backoff.Next())
			continue
		}
		backoff.Reset()
		retry = nil
	}
}

// applyUpdates applies u, and any further queued updates, to the compiler. Before each update it applies the changes
// queued by put, so that a caller of Await sees everything that was passed to put earlier.
func (e *Enforcer) applyUpdates(u queuedUpdate) {
	e.compiler.SetTime(time.Now()) // an update may start a closing period
	for n := 1; ; n++ {
		e.pendingChanges.applyAll(e.compiler)
		u.change(e.compiler)
		if u.marksSynced {
			e.needResync = true
			e.externalChange = false
			e.startupRuleset = ruleset.Ruleset{}
			close(e.synced)
		}
		if u.done != nil {
			e.waiters = append(e.waiters, u)
		}
		if n == maxUpdatesPerWrite {
			return
		}
		select {
		case u = <-e.updates:
		default:
			return
		}
	}
}

// writeTable updates the kernel to the compiler's ruleset. It normally applies the compiler's incremental transaction,
// but reads and diffs the whole table if the kernel's state is unknown.
func (e *Enforcer) writeTable(ctx context.Context) error {
	start := time.Now()
	e.updateClock(start)
	transaction, lost := e.compiler.Commit(), createdDNSSets
	revocations := e.compiler.Revocations()
	e.setClosingTimer()
	var err error
	if e.needResync {
		lost = matchAllSets
		transaction, err = e.diffAgainstKernel(ctx, transaction)
		if !transaction.Empty() {
			revocations.RulesChanged, revocations.OnlyAffected, revocations.AffectedIPs = true, false, nil
		}
	}
	if err == nil {
		transaction = e.fastPath.suspendIfNeeded(transaction)
	}
	if err == nil && !transaction.Empty() {
		err = e.table.Apply(ctx, transaction)
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		e.log.Error("failed to apply the nftables ruleset", "error", err)
	}
	e.needResync = err != nil
	e.recordWrite(transaction, start, err)
	if e.options.OnApply != nil && (err != nil || !transaction.Empty()) && ctx.Err() == nil {
		e.options.OnApply(time.Since(start), err)
	}
	if e.options.OnRevocations != nil {
		e.options.OnRevocations(revocations)
	}
	if e.options.AfterWrite != nil {
		e.options.AfterWrite()
	}
	if err == nil {
		e.fastPath.scheduleResume(transaction)
		e.afterWrite(ctx, lost(transaction))
	}
	return err
}

func (e *Enforcer) setClosingTimer() {
	e.closingTimer = nil
	if deadline := e.compiler.NextClosingDeadline(); !deadline.IsZero() {
		e.closingTimer = time.After(time.Until(deadline))
	}
}

// afterWrite tells the DNS tracker which pods have FQDN rules, wakes the callers of Await, and rewrites the IPs learned
// from DNS into each set for which lost returns true.
func (e *Enforcer) afterWrite(ctx context.Context, lost func(set string) bool) {
	dns := e.options.DNS
	switch {
	case dns != nil && e.options.InspectAllDNS:
		dns.SetClients(e.compiler.AllDNSClients())
	case dns != nil:
		dns.SetClients(e.compiler.DNSClients())
	}
	e.wakeWaiters()
	if dns != nil && lost != nil {
		dns.Restore(ctx, lost)
	}
}

// diffAgainstKernel reads the table, and returns the transaction that makes it equal to the compiler's ruleset. It
// reports differences as drift, except for those in own, which holds the compiler's latest changes.
func (e *Enforcer) diffAgainstKernel(ctx context.Context, own ruleset.Transaction) (ruleset.Transaction, error) {
	have, err := e.table.Read(ctx)
	if err != nil {
		e.externalChange = false // this write is lost, so the next diff would mistake its changes for drift
		return ruleset.Transaction{}, fmt.Errorf("read table: %w", err)
	}
	want := e.compiler.Ruleset()
	e.fastPath.mask.PutChains(want, e.fastPath.generation)
	all := ruleset.Diff(have, want)
	e.recordDrift(have, all, own)
	return all, nil
}

func (e *Enforcer) recordWrite(t ruleset.Transaction, start time.Time, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.status.Enforcing = err == nil
	e.status.Counts = e.compiler.Counts()
	if n := e.compiler.WindowChangeCount(); err == nil && n != e.seenScheduleVersion {
		e.status.Windows, e.seenScheduleVersion = enforcementWindows(e.compiler), n
	}
	apply := &e.status.Apply
	apply.Error = ""
	if err != nil {
		apply.Error = err.Error()
		return
	}
	if t.Empty() {
		return
	}
	apply.At, apply.Duration = start, time.Since(start)
	apply.Transactions++
	apply.Writes += uint64(t.Size())
}

// wakeWaiters wakes the callers of Await whose change is in the kernel, and forgets those that stopped waiting.
func (e *Enforcer) wakeWaiters() {
	stillWaiting := e.waiters[:0]
	for _, u := range e.waiters {
		select {
		case <-u.canceled:
			continue
		default:
		}
		if u.isApplied(e.compiler) {
			close(u.done)
			continue
		}
		stillWaiting = append(stillWaiting, u)
	}
	clear(e.waiters[len(stillWaiting):])
	e.waiters = stillWaiting
}
