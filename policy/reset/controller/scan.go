package controller

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/reset"
)

const (
	// scanDelay lets the changes of one kubectl apply share a scan. The scan cannot wait for Watcher.Delay, because
	// conntrack soon forgets a connection whose FIN or RST was dropped.
	scanDelay = time.Second
	// A scan is followed by a pause of scanPauseFactor times its duration, up to maxScanPause.
	scanPauseFactor = 20
	maxScanPause    = 20 * time.Second
)

// scope has the IPs whose connections must be evaluated again.
type scope struct {
	isAll bool
	ips   map[netip.Addr]bool
}

func (s *scope) add(other scope) {
	s.isAll = s.isAll || other.isAll
	s.ips = addAll(s.ips, slices.Collect(maps.Keys(other.ips)))
}

func (s scope) has(c conntrack.Connection) bool {
	return s.isAll || s.ips[c.ClientIP] || s.ips[c.ServerIP]
}

// nextScan returns when the next scan is due, or the zero time.
func (w *Watcher) nextScan() time.Time {
	at := earlier(w.scanAt, w.lost.nextScan())
	for _, due := range w.orphans {
		at = earlier(at, due)
	}
	if !at.IsZero() && at.Before(w.scanPausedUntil) {
		return w.scanPausedUntil
	}
	return at
}

// scanIfDue dumps the conntrack table if a revocation or a lost IP requires that, and records the denied connections.
func (w *Watcher) scanIfDue(ctx context.Context) error {
	start := time.Now()
	if at := w.nextScan(); at.IsZero() || at.After(start) {
		return nil
	}
	var subjects map[netip.Addr]bool
	abandoned := map[netip.Addr]bool{} // the orphaned IPs that no DEL has followed, as on a dead node
	err := w.Rules.withCompiler(ctx, func(c *compile.Compiler) {
		subjects = c.AttachedIPs()
		for a, due := range w.orphans {
			if !due.After(start) && !c.IsReleased(a) && len(c.ClusterSubset(a).Pods) == 0 {
				abandoned[a] = true
			}
		}
	})
	hasSubjects := slices.Contains(slices.Collect(maps.Values(subjects)), true)
	isLossDue := !w.lost.isEmpty() && !w.lost.nextScan().After(start)
	if err == nil && (isLossDue || hasSubjects && (!w.scanAt.IsZero() || len(abandoned) > 0)) {
		lost := w.lost
		if !isLossDue {
			lost.vacatedCIDRs = nil // the deletion of a Node is also a revocation, whose scan must not shorten its time to return
		}
		err = w.scan(ctx, subjects, abandoned, lost)
		w.scanPausedUntil = time.Now().Add(min(scanPauseFactor*time.Since(start), maxScanPause))
	}
	if err != nil && !errors.Is(err, conntrack.ErrUnavailable) { // the conntrack limiter reports an absent table
		return err
	}
	if isLossDue {
		w.lost.scanned(start)
	}
	w.scanAt, w.toScan, w.hasScanned = time.Time{}, scope{}, true
	maps.DeleteFunc(w.orphans, func(_ netip.Addr, due time.Time) bool { return !due.After(start) })
	return nil
}

func (w *Watcher) scan(ctx context.Context, subjects, abandoned map[netip.Addr]bool, lost lostIPs) error {
	e, err := w.Rules.newEvaluation()
	e.learnedSets = map[string]domainElements{}
	var batch []*denial
	var overflows bool
	flush := func() {
		if err == nil {
			err = e.evaluate(ctx, batch)
		}
		for _, d := range batch {
			if err == nil && (d.verdict != reset.Allowed || d.isLost()) {
				overflows = !w.record(d) || overflows
			}
		}
		batch = batch[:0]
	}
	dumpErr := w.Conntrack.Each(func(c conntrack.Connection, name func() conntrack.EntryKey) {
		f, lostIP := reset.FlowOf(c), lost.of(c)
		isAbandoned := abandoned[c.ClientIP] || abandoned[c.ServerIP]
		mayBeDenied := (subjects[c.ClientIP] || subjects[c.ServerIP]) && (w.toScan.has(c) || isAbandoned) && !e.knowsAllowed(f)
		if !mayBeDenied && !lostIP.IsValid() {
			return
		}
		if ends := reset.WaitingEnds(c); len(ends) > 0 {
			sockets := [2]reset.Socket{reset.ClientEnd(c).Socket, reset.ServerEnd(c).Socket}
			batch = append(batch, &denial{name: name(), flow: f, sockets: sockets, ends: ends, isAbandoned: isAbandoned, lostIP: lostIP})
		}
		if len(batch) == flowsPerQuery {
			flush()
		}
	})
	flush()
	if overflows {
		w.Log.Warn("too many open TCP connections are denied; some are not reset and may hang", "limit", maxDenials)
	}
	return cmp.Or(err, dumpErr)
}

// record adds a connection that a scan has found. It returns false if there is no room.
func (w *Watcher) record(d *denial) bool {
	w.mu.Lock()
	since := w.revoked
	w.mu.Unlock()
	d.mayBeGone = d.verdict == reset.PeerReleased || d.lacksPeer() && !w.hasScanned
	if old := w.denials[d.name]; old != nil {
		since = time.Now()
		d.due, d.mayBeGone = old.due, old.mayBeGone
		d.isAbandoned = d.isAbandoned || old.isAbandoned
		if old.isLost() {
			d.lostIP, d.lostSince = old.lostIP, old.lostSince
			d.occupancy = old.occupancy
		}
	} else if len(w.denials) >= maxDenials {
		return false
	}
	d.seen = time.Now()
	if w.scanAt.IsZero() { // no revocation has caused this scan
		since = d.seen
	}
	w.denials[d.name] = d
	w.schedule(d, since)
	return true
}
