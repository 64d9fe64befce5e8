package recorder

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/peermessage"
	"github.com/kithnet/kith/policy/history"
)

const (
	// A node gets a gap if it has not reported for reportTimeout, or has an unstored observation older than maxLag.
	// Until then, the node holds back CompleteUntil.
	reportTimeout, maxLag = 45 * time.Second, 3 * time.Minute
	// A history is checked after a quarter of its age, but within these limits. The upper one grows with the number of
	// namespaces, so that checks cause at most one write per checkIntervalPerNamespace.
	minCheckInterval, maxCheckInterval, checkIntervalPerNamespace = 15 * time.Second, 5 * time.Minute, 2 * time.Second
	// CheckSpacing is the time between two calls of CheckNext.
	CheckSpacing = 500 * time.Millisecond
	// maxUnnoticedDowntime is the longest downtime of a coordinator that causes no gap in namespaces without pods on
	// its node.
	maxUnnoticedDowntime = 2 * time.Minute
)

// coordinator is the state for verifying the histories of all namespaces. All candidates collect reports, so that one
// can take over at once.
type coordinator struct {
	active                bool
	nodeCount             int
	liveNodes, candidates []string
	nodes                 map[string]*nodeProgress
	checks                map[string]*schedule // by namespace; a missing one is due
	// collectingSince is when this node became a candidate, and graceUntil the end of the time that other nodes get
	// to catch up after an API outage.
	collectingSince, graceUntil time.Time
}

// nodeProgress holds a node's latest report, and the last one of its previous process.
type nodeProgress struct {
	latest, beforeRestart report
	unresponsive          bool
}

func newCoordinator() coordinator {
	return coordinator{nodes: map[string]*nodeProgress{}, checks: map[string]*schedule{}}
}

func (r *Recorder) storeReport(node string, p report) {
	known := r.coordinator.nodes[node]
	if known == nil {
		known = &nodeProgress{unresponsive: true}
		r.coordinator.nodes[node] = known
	}
	if known.latest.Started != p.Started {
		known.beforeRestart = known.latest
	}
	if known.latest = p; known.unresponsive {
		known.unresponsive = false
		r.checkNamespacesOn(node)
	}
}

// checkNamespacesOn makes the namespaces with pods on a node due, because the node has stopped or started to report.
func (r *Recorder) checkNamespacesOn(node string) {
	if !r.coordinator.active {
		return
	}
	for _, name := range r.placements.on(node, r.Now().Add(-maxLag)) {
		if s := r.coordinator.checks[name]; s != nil && s.failures == 0 {
			s.due = history.Earlier(s.due, r.Now())
		}
	}
}

// elect decides whether this node coordinates. The coordinator is a candidate that reports and, if possible, can write.
// Of several, the one that has recorded the longest wins, because it knows the most about past pods.
func (r *Recorder) elect(now time.Time) {
	c := &r.coordinator
	if !slices.Contains(c.candidates, r.Node) {
		c.collectingSince = time.Time{}
	} else if c.collectingSince.IsZero() {
		c.collectingSince = now
	}
	for node, p := range c.nodes {
		if silence := now.Sub(p.latest.received); silence > r.placementRetention() {
			delete(c.nodes, node)
		} else if silence > reportTimeout && !p.unresponsive {
			p.unresponsive = true
			r.checkNamespacesOn(node)
		}
	}
	reporting := slices.DeleteFunc(slices.Clone(c.candidates), func(node string) bool { return c.nodes[node] == nil || c.nodes[node].unresponsive })
	// A new candidate first waits for the reports of the others, which may have recorded longer.
	c.active = slices.Contains(reporting, r.Node) && (len(reporting) == len(c.candidates) || now.Sub(c.collectingSince) > reportTimeout)
	// A node does not coordinate if it reaches fewer than half of the nodes. It would record gaps for nodes that work.
	c.active = c.active && 2*len(c.liveNodes) >= c.nodeCount
	if writable := slices.DeleteFunc(slices.Clone(reporting), func(node string) bool { return !c.nodes[node].latest.CanWrite }); len(writable) > 0 {
		reporting = writable
	}
	c.active = c.active && r.Node == slices.MinFunc(reporting, func(a, b string) int {
		return cmp.Or(cmp.Compare(c.nodes[a].latest.Started, c.nodes[b].latest.Started), cmp.Compare(a, b))
	})
	if !c.active {
		clear(c.checks)
	}
}

// checkInterval returns the longest time between two checks of a namespace.
func (r *Recorder) checkInterval() time.Duration {
	return max(maxCheckInterval, time.Duration(len(r.placements.active))*checkIntervalPerNamespace)
}

// placementRetention returns how long ended placements and old reports are kept.
func (r *Recorder) placementRetention() time.Duration { return 4 * r.checkInterval() }

// CheckNext verifies the history that is most overdue, if this node is the coordinator.
func (r *Recorder) CheckNext(ctx context.Context) {
	name, s := r.nextCheck()
	if s == nil {
		return
	}
	var result verification
	_, err := r.update(ctx, name, func(stored TrafficHistory) (history.History, bool) {
		if result = r.verify(name, stored); !result.changed {
			return stored.History, false
		}
		return history.Merge(result.history, history.History{Gaps: result.gaps}, r.Now(), r.isDeleted), true
	})
	for _, node := range result.outdatedNodes {
		if node == r.Node {
			r.Receive(node, peermessage.HistoryReload, []byte(name))
		} else {
			r.Send(node, peermessage.HistoryReload.Encode([]byte(name)))
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		r.retryLater(ctx, name, s, err)
		return
	}
	*s = schedule{due: r.Now().Add(result.interval - rand.N(result.interval/8))}
}

func (r *Recorder) nextCheck() (name string, next *schedule) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, c := r.Now(), &r.coordinator
	if r.elect(now); !c.active || now.Before(r.pausedUntil) {
		return "", nil
	}
	maps.DeleteFunc(c.checks, func(name string, _ *schedule) bool { return !r.placements.active[name] })
	for candidate := range r.placements.active {
		if c.checks[candidate] == nil {
			c.checks[candidate] = &schedule{due: now}
		}
		if s := c.checks[candidate]; !s.due.After(now) && (next == nil || s.due.Before(next.due)) {
			name, next = candidate, s
		}
	}
	return name, next
}

// verification is the result of checking one history.
type verification struct {
	history       history.History
	gaps          []history.Gap // to be merged into history
	changed       bool
	interval      time.Duration // until the next check
	outdatedNodes []string      // nodes whose entries are in an object that has been deleted
}

// verify returns the history with CompleteUntil advanced as far as the nodes' reports allow, and with a gap for each
// node that had pods of the namespace and does not report.
func (r *Recorder) verify(name string, stored TrafficHistory) verification {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, h := r.Now(), stored.History
	isNew := h.Since.IsZero()
	if isNew {
		var firstPod time.Time
		for _, at := range r.placements.byNamespace[name] {
			from, _ := at.period(now)
			firstPod = history.Earlier(firstPod, from)
		}
		if firstPod.IsZero() {
			return verification{interval: r.checkInterval()} // a namespace gets an object with its first pod
		}
		h = newHistory(history.Later(firstPod, r.started), now)
	}
	from := history.Later(h.Since, h.CompleteUntil)
	if from.After(now.Add(maxLag)) {
		// The stored times are in the future, so a node with a wrong clock wrote them. Verification starts over.
		h.Since, h.CompleteUntil = history.Earlier(h.Since, now.Add(-minCheckInterval)), time.Time{}
		h.NextCheck, from = h.Since, h.Since
	}
	check := nodeCheck{nameHash: hash32(name), objectID: objectIDOf(stored), from: from, until: now.Add(-pipelineDelay), now: now}
	check.run(&r.coordinator, r.placements.byNamespace[name])
	v := verification{interval: min(max(now.Sub(h.Since)/4, minCheckInterval), r.checkInterval()), outdatedNodes: check.outdatedNodes}
	until := check.until.Truncate(time.Second)
	if !until.After(from) || len(check.outdatedNodes) > 0 {
		v.interval = max(minCheckInterval, v.interval/8)
	}
	if !until.After(from) {
		v.history, v.changed = h, isNew
		return v
	}
	gaps := append(check.gaps, r.unobservedGap(from, h.NextCheck)...)
	for i := range gaps {
		gaps[i].Until = history.Earlier(gaps[i].Until, until)
	}
	v.gaps = slices.DeleteFunc(gaps, func(g history.Gap) bool { return !g.Until.After(g.From) })
	v.history, v.changed = h, true
	// NextCheck is later than the planned check, so that another coordinator has time to take over and reach every
	// namespace.
	v.history.CompleteUntil, v.history.NextCheck = until, now.Add(r.checkInterval()*3/2+maxLag)
	return v
}

// unobservedGap returns a gap that starts at from, and ends where this node's knowledge of past pods begins. It returns
// nil unless pods may have run unrecorded and ended in that period. nextCheck is the history's NextCheck.
func (r *Recorder) unobservedGap(from, nextCheck time.Time) []history.Gap {
	now, c := r.Now(), &r.coordinator
	observedSince := history.Later(r.started, time.Unix(int64(r.placements.prunedUntil), 0)).Truncate(time.Second)
	doesNotReport := func(node string) bool { return c.nodes[node] == nil || c.nodes[node].unresponsive }
	if observedSince.After(nextCheck) || r.downtime > maxUnnoticedDowntime ||
		now.Sub(c.collectingSince) > reportTimeout && slices.ContainsFunc(c.liveNodes, doesNotReport) {
		return []history.Gap{{Cause: history.CauseStopped, From: from, Until: observedSince}}
	}
	return nil
}
