package recorder

import (
	"hash/fnv"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/history"
)

const (
	// maxLocalEntries limits the entries of all namespaces. A namespace with fewer than guaranteedEntries may exceed
	// it, so that the others cannot crowd it out.
	maxLocalEntries, guaranteedEntries = 3000, 32
	// maxNamespaceEntries limits the local entries of one namespace.
	maxNamespaceEntries = 2000
	// lossUncertainty is the time by which a loss may precede its report.
	lossUncertainty = flow.MergeWindow + time.Second
	// gapJoinDistance is the time within which losses count as one gap, so that recurring bursts cause few writes.
	gapJoinDistance = 30 * time.Minute
	// minSyncInterval and maxSyncJitter space the requests for one namespace, within history.WriteDelay.
	minSyncInterval, maxSyncJitter = 40 * time.Second, 8 * time.Second
)

// origin is how an entry was observed.
type origin int

const (
	fromEvent origin = iota // a new connection or a denied packet
	fromScan                // a connection that was open, and may have been observed before
)

// localEntry is an entry as this node observed it.
type localEntry struct {
	history.Entry
	origin         origin    // fromEvent if any observation was
	storedLastSeen time.Time // LastSeen in the object; zero before the first sync
}

// namespaceState is what this node has recorded for one namespace.
type namespaceState struct {
	since       time.Time // when this state was created
	entries     map[string]*localEntry
	generalizer *generalizer
	labels      map[string]history.Namespace
	gaps        []history.Gap
	// lossGaps has the latest gap of each cause, as extendGap created it. The copy in gaps may have been joined with
	// other gaps.
	lossGaps map[history.Cause]history.Gap
	// unrecordedSince is the creation time of the oldest pod that was running before Start.
	unrecordedSince time.Time

	// pendingSince is the time of the oldest observation that awaits a sync, and syncingSince that of the running sync.
	pendingSince, syncingSince time.Time
	lastSync                   time.Time
	objectID                   uint32 // identifies the object of the last sync; 0 before the first
	schedule
}

// namespace returns the state of a namespace, which it creates if needed.
func (r *Recorder) namespace(name string) *namespaceState {
	if r.namespaces[name] == nil {
		r.namespaces[name] = &namespaceState{
			since: r.Now(), entries: map[string]*localEntry{}, generalizer: newGeneralizer(),
			labels: map[string]history.Namespace{}, lossGaps: map[history.Cause]history.Gap{},
		}
	}
	return r.namespaces[name]
}

func (r *Recorder) dropNamespace(name string) {
	if n := r.namespaces[name]; n != nil {
		r.entryCount -= len(n.entries)
		delete(r.namespaces, name)
	}
}

// record adds an observation to the local entries, and schedules a sync if the object may lack it.
func (r *Recorder) record(e history.Entry, from origin) {
	n := r.namespace(e.Subject.Namespace)
	key, representable := e.Key(), true
	if n.entries[key] == nil {
		e, representable = n.generalizer.generalize(e)
		key = e.Key()
	}
	local := n.entries[key]
	if local == nil {
		if !representable || !r.hasCapacity(n, e) {
			r.extendGap(n, overflowCause(e))
			return
		}
		local = &localEntry{origin: from}
		n.entries[key] = local
		r.entryCount++
	} else if from == fromEvent && (local.origin == fromEvent || !e.FirstSeen.Before(local.FirstSeen)) {
		e.Repeated = true // otherwise, a scan may have found this very connection
	}
	before := local.Entry
	if !before.FirstSeen.IsZero() {
		e.Subject, e.Peer = before.Subject, before.Peer
	}
	local.Entry, local.origin = e.Merge(before), min(local.origin, from)
	if before.FirstSeen.IsZero() || before.Answered != local.Answered {
		n.generalizer.add(local.Entry)
	}
	if before.FirstSeen.IsZero() || !sameDetails(before, local.Entry) || local.LastSeen.Sub(local.storedLastSeen) > history.RefreshInterval {
		r.markPending(n, e.FirstSeen)
	}
}

// hasCapacity reports whether e may become a new local entry. Denied and unanswered entries get three quarters of the
// capacity.
func (r *Recorder) hasCapacity(n *namespaceState, e history.Entry) bool {
	perNamespace, perNode := maxNamespaceEntries, maxLocalEntries
	if !e.Answered {
		perNamespace, perNode = perNamespace*3/4, perNode*3/4
	}
	return len(n.entries) < guaranteedEntries || len(n.entries) < perNamespace && r.entryCount < perNode
}

func overflowCause(e history.Entry) history.Cause { return history.OverflowGap(e).Cause }

// sameDetails reports whether two entries with one key differ only in FirstSeen and LastSeen.
func sameDetails(a, b history.Entry) bool {
	return a.Answered == b.Answered && a.Unanswered == b.Unanswered && a.Repeated == b.Repeated && a.LongLived == b.LongLived &&
		slices.Equal(a.PeerCIDRs, b.PeerCIDRs) && slices.Equal(a.PortNames, b.PortNames) && slices.Equal(a.Services, b.Services) &&
		slices.Equal(a.OtherDomains, b.OtherDomains) && a.NodePort == b.NodePort && a.ViaNode == b.ViaNode && a.SameClients(b)
}

// recordLabels records the current labels of a namespace that the entries of n refer to.
func (r *Recorder) recordLabels(n *namespaceState, name string, labels map[string]string) {
	const maxLabels = 64 // the labels of a peer's namespace must not fill the history
	if len(labels) > maxLabels {
		return
	}
	known, isKnown := n.labels[name]
	if isKnown && maps.Equal(known.Labels, labels) {
		return
	}
	n.labels[name] = history.Namespace{Labels: labels, ObservedAt: r.Now()}
	if isKnown {
		r.markPending(n, r.Now())
	}
}

// markPending schedules a sync for something that happened at the given time.
func (r *Recorder) markPending(n *namespaceState, at time.Time) {
	if n.pendingSince.IsZero() {
		n.due = history.Later(n.due, history.Later(r.Now().Add(rand.N(maxSyncJitter)), n.lastSync.Add(minSyncInterval)))
	}
	n.pendingSince = history.Earlier(n.pendingSince, at)
}

// extendGap records that something was lost just now. While losses continue, each extension doubles the gap in
// advance, so that the number of writes grows only with the logarithm of their duration.
func (r *Recorder) extendGap(n *namespaceState, cause history.Cause) {
	now, g := r.Now(), n.lossGaps[cause]
	if !now.After(g.Until) {
		return
	}
	if now.Sub(g.Until) > gapJoinDistance {
		g = history.Gap{Node: r.Node, Cause: cause, From: now.Add(-lossUncertainty)}
	}
	g.Until = now.Add(min(now.Sub(g.From), history.RefreshInterval))
	n.lossGaps[cause] = g
	r.addGap(n, g)
	r.markPending(n, now.Add(-lossUncertainty))
}

func (r *Recorder) addGap(n *namespaceState, g history.Gap) {
	n.gaps = history.MergeGaps(n.gaps, []history.Gap{g})
	r.counters.Gaps++
}

// expire frees the entries that are stored and no longer observed, and the state of namespaces without local pods.
func (r *Recorder) expire() {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.Now()
	r.placements.prune(now.Add(-r.placementRetention()))
	local := r.placements.on(r.Node, time.Time{})
	for name, n := range r.namespaces {
		isSynced := n.pendingSince.IsZero() && n.syncingSince.IsZero()
		if !r.placements.active[name] && now.Sub(n.since) > time.Minute || isSynced && !slices.Contains(local, name) && !n.forwardsClients(now) {
			r.dropNamespace(name)
			continue
		}
		// Idle entries expire sooner once half of the capacity is used. That is cheap: if an expired entry is observed
		// again, it costs only one read of the object.
		idle := history.RefreshInterval
		if r.entryCount > maxLocalEntries/2 || len(n.entries) > maxNamespaceEntries/2 {
			idle = history.LongLivedAfter
		}
		before := len(n.entries)
		maps.DeleteFunc(n.entries, func(_ string, e *localEntry) bool { return isSynced && now.Sub(e.LastSeen) > idle })
		if isSynced {
			n.forgetClientsBefore(now.Add(-idle))
		}
		if len(n.entries) == before && len(n.labels) <= 2*before+1 {
			continue
		}
		r.entryCount -= before - len(n.entries)
		n.reindex(name)
	}
}

// forgetClientsBefore removes the idle external clients from entries that other clients keep in use.
func (n *namespaceState) forgetClientsBefore(t time.Time) {
	for _, e := range n.entries {
		e.Entry = e.WithoutClientsBefore(t)
	}
}

// forwardsClients reports whether this node has recently passed external clients to the namespace's pods. Dropping
// the namespace's state would then cost a read of its object for each further client.
func (n *namespaceState) forwardsClients(now time.Time) bool {
	for _, e := range n.entries {
		if e.ViaNode.IsValid() && now.Sub(e.LastSeen) < history.LongLivedAfter {
			return true
		}
	}
	return false
}

// reindex rebuilds what is derived from the entries of the namespace with the given name.
func (n *namespaceState) reindex(name string) {
	n.generalizer = newGeneralizer()
	used := map[string]bool{name: true}
	for _, e := range n.entries {
		n.generalizer.add(e.Entry)
		used[e.Peer.Namespace] = true
	}
	maps.DeleteFunc(n.labels, func(name string, _ history.Namespace) bool { return !used[name] })
}

func hash64(s string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(s))
	return h.Sum64()
}

func hash32(s string) uint32 {
	h := hash64(s)
	return uint32(h ^ h>>32)
}
