package controller

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/reset"
)

const (
	maxDenials = MaxEnds / 2
	// maxUndecided is how long a connection is remembered while its denial may end by itself. The change that makes
	// the denial last causes another scan.
	maxUndecided = time.Hour
	// minUnknownDelay is the least time that a pod IP gets to regain an identity, if the node did not see its pod's
	// deletion. It covers several renewals of a new pod's announcement.
	minUnknownDelay = time.Minute
	// A step is followed by a pause of stepPauseFactor times its duration, between these limits.
	stepPauseFactor            = 10
	minStepPause, maxStepPause = 200 * time.Millisecond, 2 * time.Second
	retryDelay                 = 5 * time.Second
)

// WatcherOptions are the settings and dependencies of a Watcher.
type WatcherOptions struct {
	Log       *slog.Logger
	Delay     time.Duration // how long a connection must stay denied
	Rules     Rules
	Conntrack Conntrack
	// CatchUp returns nil once the kernel has everything that the API server had, at the time of the call, about the
	// given pods and their policies.
	CatchUp func(context.Context, []identity.PodKey) error
	// PodsConfirmed returns the last time at which the node is known to have had all pods.
	PodsConfirmed func() time.Time
	// IsProxied reports whether a socket of this node has taken the place of an end, as a transparent proxy's does.
	// Such a connection works although the policies deny it.
	IsProxied func(reset.Socket) bool
	Reset     func(reset.Cause, []reset.End)
}

// Watcher finds the open TCP connections that this node's policies deny, and ends those that stay denied. It also ends
// the connections to IPs that another node has lost in a reboot, or with its Node.
type Watcher struct {
	WatcherOptions
	wakeup chan struct{}

	mu      sync.Mutex
	events  events
	boots   map[string]Boot
	revoked time.Time // when the last revocation was written
	isIdle  bool      // there are no denials, so only a revocation matters

	// Only the goroutine of Run uses the fields below.
	denials                 map[conntrack.EntryKey]*denial
	orphans                 map[netip.Addr]time.Time // when to look for the connections of each orphaned IP
	lost                    lostIPs
	toScan                  scope // of the revocations since the last scan
	scanAt, scanPausedUntil time.Time
	hasScanned              bool // the first scan is done, or was not needed
	needsReevaluation       bool
	confirming              chan confirmation // nil unless CatchUp is running
	confirmPausedUntil      time.Time
}

// events is what has happened since the last step.
type events struct {
	revoked                  scope
	orphanedIPs, replacedIPs []netip.Addr
	written                  bool
	deletedIPs               []netip.Addr
	vacatedCIDRs             []netip.Prefix
	rebooted                 []Boot
}

// denial is an open connection that this node drops, or whose other end is lost.
type denial struct {
	finding
	name        conntrack.EntryKey
	flow        policy.Flow
	sockets     [2]reset.Socket // of both ends
	ends        []reset.End     // the ends that wait
	isAbandoned bool            // the peer's pod was deleted at least Watcher.Delay ago
	mayBeGone   bool            // the peer had no identity when it was found, and its deletion may have gone unseen
	lostIP      netip.Addr      // the IP of one end, if a scan found it in Watcher.lost and it is not occupied
	occupancy   occupancy       // of lostIP
	lostSince   time.Time       // since when lostIP has been vacant; zero if it is not
	seen        time.Time       // when a scan last found the entry
	due         time.Time       // when to end the connection; zero while its denial may end by itself
}

// confirmation is the result of CatchUp for the denials that were due at a time.
type confirmation struct {
	asOf time.Time
	err  error
}

// NewWatcher returns a Watcher, which does nothing until Run is called.
func NewWatcher(o WatcherOptions) *Watcher {
	return &Watcher{WatcherOptions: o, wakeup: make(chan struct{}, 1), denials: map[conntrack.EntryKey]*denial{}, orphans: map[netip.Addr]time.Time{}}
}

// Committed must be called for each write of the rules. It never blocks.
func (w *Watcher) Committed(r compile.Revocations) {
	w.mu.Lock()
	defer w.mu.Unlock()
	revokes := r.RulesChanged && (!r.OnlyAffected || len(r.AffectedIPs) > 0)
	if w.isIdle && !revokes && len(r.OrphanedIPs)+len(r.ReplacedIPs)+len(r.ReleasedCIDRs) == 0 {
		return
	}
	w.events.written = true
	if revokes {
		w.events.revoked.add(scope{isAll: !r.OnlyAffected, ips: addAll(nil, r.AffectedIPs)})
		w.revoked = time.Now()
	}
	w.events.orphanedIPs = append(w.events.orphanedIPs, r.OrphanedIPs...)
	w.events.replacedIPs = append(w.events.replacedIPs, r.ReplacedIPs...)
	w.events.vacatedCIDRs = append(w.events.vacatedCIDRs, r.ReleasedCIDRs...)
	task.Wake(w.wakeup)
}

// Deleting must be called before a local pod leaves the rules. It ends the pod's denied connections, which conntrack
// may have forgotten. It never blocks.
func (w *Watcher) Deleting(addresses []netip.Addr) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.isIdle {
		w.events.deletedIPs = append(w.events.deletedIPs, addresses...)
		task.Wake(w.wakeup)
	}
}

// Run follows the changes of the rules until ctx is canceled.
func (w *Watcher) Run(ctx context.Context) error {
	var lastError string
	for {
		var confirmed time.Time
		select {
		case <-ctx.Done():
			return nil
		case <-w.wakeup:
		case <-timerAt(w.nextScan(), time.Time{}):
		case <-timerAt(w.nextConfirmation(), w.confirmPausedUntil):
		case c := <-w.confirming:
			confirmed = w.finishConfirmation(c)
		}
		start := time.Now()
		err := w.step(ctx, confirmed)
		pause := min(max(stepPauseFactor*time.Since(start), minStepPause), maxStepPause)
		if err != nil {
			if err.Error() != lastError && !errors.Is(err, errNotEnforcing) && ctx.Err() == nil {
				w.Log.Warn("failed to find the open connections that policies deny; retrying", "error", err)
			}
			lastError, pause = err.Error(), retryDelay
			task.Wake(w.wakeup)
		}
		task.Sleep(ctx, pause)
	}
}

// step handles the events, and ends the denials that were due at the time confirmed, which may be zero.
func (w *Watcher) step(ctx context.Context, confirmed time.Time) error {
	deleted := w.takeEvents()
	defer w.updateIdle()
	err := w.terminate(reset.PodDeleted, func(d *denial) bool {
		return slices.Contains(deleted, d.flow.Source) || slices.Contains(deleted, d.flow.Destination)
	})
	if err != nil {
		return err
	}
	if w.needsReevaluation || !confirmed.IsZero() {
		if err := w.reevaluate(ctx, confirmed); err != nil {
			return err
		}
	}
	if err := w.scanIfDue(ctx); err != nil {
		return err
	}
	w.startConfirmation(ctx)
	return w.terminate(reset.PodDeleted, func(d *denial) bool { return d.verdict == reset.PeerReleased && !d.mayBeGone })
}

// takeEvents schedules the work for the recent events, and returns the IPs of the pods that are being deleted.
func (w *Watcher) takeEvents() []netip.Addr {
	w.mu.Lock()
	e := w.events
	w.events, w.isIdle = events{}, false
	w.mu.Unlock()
	w.needsReevaluation = w.needsReevaluation || e.written
	if e.revoked.isAll || len(e.revoked.ips) > 0 {
		w.toScan.add(e.revoked)
		w.scanAt = earlier(w.scanAt, time.Now().Add(scanDelay))
	}
	for _, a := range e.orphanedIPs {
		w.orphans[a] = time.Now().Add(w.Delay)
	}
	w.lost.add(e.replacedIPs, e.vacatedCIDRs, e.rebooted)
	return e.deletedIPs
}

func (w *Watcher) updateIdle() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.isIdle = len(w.denials) == 0; w.isIdle {
		w.denials = map[conntrack.EntryKey]*denial{} // a map never shrinks
	}
}

// reevaluate evaluates the recorded connections again, and ends those that are still due at the time confirmed.
func (w *Watcher) reevaluate(ctx context.Context, confirmed time.Time) error {
	if len(w.denials) > 0 {
		e, err := w.Rules.newEvaluation()
		if err != nil {
			return err
		}
		for batch := range slices.Chunk(slices.Collect(maps.Values(w.denials)), flowsPerQuery) {
			if err := e.evaluate(ctx, batch); err != nil {
				return err
			}
			for _, d := range batch {
				w.schedule(d, time.Now())
			}
		}
	}
	w.needsReevaluation = false
	return errors.Join(
		w.terminate(reset.PodDeleted, func(d *denial) bool { return d.isDue(confirmed) && d.lacksPeer() }),
		w.terminate(reset.PolicyDenied, func(d *denial) bool { return d.isDue(confirmed) }))
}

// schedule starts or stops the delay of a connection, according to the verdict that it has had since a time.
func (w *Watcher) schedule(d *denial, since time.Time) {
	switch {
	case d.isLost() && d.occupancy == unsettled:
		d.lostSince, d.due = time.Time{}, time.Time{}
	case d.isLost():
		if d.lostSince.IsZero() {
			d.lostSince, d.due = time.Now(), time.Now().Add(lostDelay)
		}
	case d.verdict == reset.Denied:
		d.due = earlier(d.due, since.Add(w.Delay))
	case d.verdict == reset.PeerUnknown && d.isAbandoned:
		d.due = earlier(d.due, time.Now())
	case d.lacksPeer() && d.mayBeGone:
		d.due = earlier(d.due, since.Add(max(w.Delay, minUnknownDelay)))
		// CatchUp cannot ask for an unknown pod, so the watch of all pods must be current.
		if d.isDue(time.Now()) && time.Since(w.PodsConfirmed()) > minUnknownDelay {
			d.due = time.Now().Add(minUnknownDelay)
		}
	case d.verdict == reset.Allowed || time.Since(d.seen) > maxUndecided:
		delete(w.denials, d.name)
	default:
		d.due = time.Time{}
	}
}

func (d *denial) lacksPeer() bool {
	return d.verdict == reset.PeerUnknown || d.verdict == reset.PeerReleased || d.isLost()
}

func (d *denial) isLost() bool { return d.lostIP.IsValid() }

func (d *denial) isDue(at time.Time) bool { return !d.due.IsZero() && !d.due.After(at) }

// nextConfirmation returns when the next denial is due, or the zero time if there is nothing to start.
func (w *Watcher) nextConfirmation() (at time.Time) {
	if w.confirming == nil {
		for _, d := range w.denials {
			at = earlier(at, d.due)
		}
	}
	return at
}

// startConfirmation asks the API server about the denials that are due. A lagging watch may hide the change that allows
// them again.
func (w *Watcher) startConfirmation(ctx context.Context) {
	now := time.Now()
	if at := w.nextConfirmation(); at.IsZero() || at.After(now) || now.Before(w.confirmPausedUntil) {
		return
	}
	pods, podsConfirmed, isAnyDue := map[identity.PodKey]bool{}, w.PodsConfirmed(), false
	for _, d := range w.denials {
		// CatchUp cannot ask for an unknown pod. The watch must show that none had the IP when the scan found its
		// entry.
		if d.isDue(now) && d.isLost() && podsConfirmed.Before(d.lostSince) {
			d.due = now.Add(time.Second)
		}
		if !d.isDue(now) {
			continue
		}
		isAnyDue = true
		for _, pod := range d.pods {
			pods[pod] = true
		}
	}
	if !isAnyDue {
		return
	}
	result := make(chan confirmation, 1)
	w.confirming = result
	go func() { result <- confirmation{now, w.CatchUp(ctx, slices.Collect(maps.Keys(pods)))} }()
}

// finishConfirmation returns the time up to which denials are confirmed, or the zero time.
func (w *Watcher) finishConfirmation(c confirmation) time.Time {
	w.confirming = nil
	if c.err != nil {
		w.Log.Debug("cannot confirm denials with the API server; no connection is reset until then", "error", c.err)
		w.confirmPausedUntil = time.Now().Add(retryDelay)
		return time.Time{}
	}
	return c.asOf
}

// terminate deletes the conntrack entries of the matching connections, and queues their resets.
func (w *Watcher) terminate(cause reset.Cause, matches func(*denial) bool) error {
	var names []conntrack.EntryKey
	var ends []reset.End
	for name, d := range w.denials {
		if !matches(d) {
			continue
		}
		delete(w.denials, name)
		if !slices.ContainsFunc(d.sockets[:], w.IsProxied) {
			names = append(names, name)
			ends = append(ends, withoutIP(d.ends, d.lostIP)...)
		}
	}
	_, err := w.Conntrack.Delete(names)
	w.Reset(cause, ends)
	return err
}
