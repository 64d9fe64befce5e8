package recorder

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/history"
)

const (
	// replyLookupInterval is the minimum time between two dumps of the conntrack table for new kinds of connections. It
	// is below the 10 seconds for which conntrack keeps a connection that was reset.
	replyLookupInterval = 5 * time.Second
	// progressInterval is how often the progress is saved. After a crash, the gap starts at most this much too early.
	progressInterval = 30 * time.Second
	// flushTimeout limits the writes at shutdown. It is shorter than the termination grace period of the agent's pod.
	flushTimeout       = 2500 * time.Millisecond
	maxParallelFlushes = 8

	progressVersion = 1
)

// savedProgress is what a process leaves for the next one on the node.
type savedProgress struct {
	Version int       `json:"version"`
	Saved   time.Time `json:"saved"`
	// StoredUntil has, by namespace, the time before which all observations were stored.
	StoredUntil map[string]time.Time `json:"storedUntil"`
	// Stopped is true if the process saved this after its last observation.
	Stopped bool `json:"stopped,omitempty"`
}

// causeOfGap returns the cause of a namespace's gap since the process that saved p. It is history.CauseAgentCrashed if
// that process may have observed connections that it did not store.
func (p savedProgress) causeOfGap(namespace string) history.Cause {
	if p.Version == 0 {
		return history.CauseAgentDown
	}
	if until, known := p.StoredUntil[namespace]; !p.Stopped || known && p.Saved.Sub(until) > pipelineDelay {
		return history.CauseAgentCrashed
	}
	return history.CauseAgentDown
}

// Start starts the recorded period, and records the time since the previous process as a gap. Call it once the
// watches have synced and the flow recorder runs. progress is the last argument of SaveProgress. If it is missing or
// unreadable, the gap starts with each namespace's oldest pod.
func (r *Recorder) Start(progress []byte) {
	var saved savedProgress
	if json.Unmarshal(progress, &saved) != nil || saved.Version != progressVersion {
		saved = savedProgress{}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.started = r.Now()
	r.downtime = r.started.Sub(saved.Saved)
	for name, until := range saved.StoredUntil {
		// The gap starts at least a second before now, even if the clock was set back.
		r.namespace(name).unrecordedSince = history.Earlier(until, r.started.Add(-time.Second))
	}
	for name, n := range r.namespaces {
		if until := r.started.Truncate(time.Second); !n.unrecordedSince.IsZero() && n.unrecordedSince.Before(until) {
			r.addGap(n, history.Gap{Node: r.Node, Cause: saved.causeOfGap(name), From: n.unrecordedSince, Until: until})
			r.markPending(n, n.unrecordedSince)
		}
	}
}

// Run records until ctx is canceled, and then writes what is pending. Call Start first.
func (r *Recorder) Run(ctx context.Context) {
	r.recordOpen(ctx)
	var wg sync.WaitGroup
	repeat := func(interval time.Duration, step func()) {
		wg.Go(func() {
			for ctx.Err() == nil {
				step()
				select {
				case <-ctx.Done():
				case <-task.AfterAligned(interval):
				}
			}
		})
	}
	repeat(time.Second, func() { r.SyncDue(ctx) })
	repeat(progressInterval, func() { r.expire(); r.saveProgress(r.Now()) })
	repeat(replyLookupInterval, func() {
		start := time.Now()
		r.resolveReplies(replyTimeout)
		task.Sleep(ctx, min(20*time.Since(start), 15*time.Second)) // a large table must not keep a CPU busy
	})
	wg.Go(func() {
		for task.Sleep(ctx, history.LongLivedAfter) {
			r.recordOpen(ctx)
		}
	})
	wg.Go(func() { r.coordinate(ctx) })
	wg.Go(func() {
		// The jitter keeps the reports of all nodes from arriving at once.
		for r.SendReport(); task.Sleep(ctx, ReportInterval-rand.N(ReportInterval/2)); {
			r.SendReport()
		}
	})
	<-ctx.Done()
	stopped := r.Now()
	wg.Wait()
	r.flush(context.WithoutCancel(ctx))
	r.saveProgress(stopped)
}

// coordinate runs the checks. An agent that is not the coordinator only repeats the election now and then.
func (r *Recorder) coordinate(ctx context.Context) {
	for delay := CheckSpacing; task.Sleep(ctx, delay); {
		r.CheckNext(ctx)
		if delay = CheckSpacing; !r.Status().Coordinator {
			delay = ReportInterval / 2
		}
	}
}

// flush writes all pending observations at shutdown. What it cannot write becomes part of the next process's gap.
func (r *Recorder) flush(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	r.mu.Lock()
	r.stopped = true
	r.mu.Unlock()
	r.resolveReplies(0)
	for range 2 { // a second time after a conflict
		var group errgroup.Group
		group.SetLimit(maxParallelFlushes)
		for _, name := range r.pendingNamespaces(r.Now().Add(history.Retention)) {
			group.Go(func() error { r.sync(ctx, name); return nil })
		}
		_ = group.Wait()
	}
}

// saveProgress saves how far the histories are stored, given that this process has observed until now.
func (r *Recorder) saveProgress(now time.Time) {
	r.mu.Lock()
	for _, name := range r.placements.on(r.Node, now) {
		r.namespace(name)
	}
	saved := savedProgress{Version: progressVersion, Saved: now, StoredUntil: r.storedUntil(now), Stopped: r.stopped}
	r.mu.Unlock()
	text, err := json.Marshal(saved)
	if err == nil {
		err = r.SaveProgress(text)
	}
	if err != nil {
		r.Log.Debug("failed to save the progress of the traffic history; the gap after a restart will be longer", "error", err)
	}
}
