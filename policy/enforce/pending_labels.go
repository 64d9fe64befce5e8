package enforce

import (
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// restrictAfter is how long a label change may wait before the node revokes what the newest labels deny. A shorter wait
// is common, and is not worth two changes of the ruleset.
//
// The manual promises five seconds. Options.BeforeChange can take 0.2 seconds before the wait, and again after it.
const restrictAfter = 4500 * time.Millisecond

// restriction decides whether the compiler gets the labels of deferred changes as pending labels. It starts once any
// change has waited for restrictAfter, and lasts until no relabeled object waits. It covers all changes on the node,
// because with a timer for each object, an earlier change could briefly restore a flow that a later change has revoked.
type restriction struct {
	isActive  bool
	isTimerOn bool // a call of restrictIfOverdue is scheduled
}

// oldestWait returns when the oldest deferred change arrived, or the zero time. It ignores pods that are left to their
// CNI ADD, because such a pod may never start.
func (b *labelBarrier) oldestWait() (oldest time.Time) {
	for _, all := range b.allDeferred() {
		for _, c := range all {
			if !c.awaitsCNIAdd && (oldest.IsZero() || c.since.Before(oldest)) {
				oldest = c.since
			}
		}
	}
	return oldest
}

// needsRestriction reports whether a change waits that a restriction is for. A new pod counts only once it is overdue,
// because on a busy cluster some new pod always waits.
func (b *labelBarrier) needsRestriction() bool {
	for _, all := range slices.Backward(b.allDeferred()) { // the queue is the largest map, and has the newest changes
		for _, c := range all {
			if !c.isNewPod || c.isOverdue() {
				return true
			}
		}
	}
	return false
}

// isOverdue reports whether a change has waited for restrictAfter. A pod that is left to its CNI ADD is never overdue,
// because its wait has not begun.
func (c deferredChange) isOverdue() bool {
	return !c.awaitsCNIAdd && time.Since(c.since) >= restrictAfter
}

// timeDeferral must be called before a change is deferred. It ends the restriction of an earlier wait, and makes sure
// that the new wait is timed.
func (b *labelBarrier) timeDeferral() {
	switch {
	case !b.restriction.isActive:
		b.checkWaitAfter(restrictAfter)
	case !b.needsRestriction():
		b.restriction.isActive = false
		b.checkWaitAfter(0) // a new pod may be waiting already
	}
}

func (b *labelBarrier) checkWaitAfter(delay time.Duration) {
	if !b.restriction.isTimerOn {
		b.restriction.isTimerOn = true
		time.AfterFunc(delay, func() { b.enforcer.put(allObjectsKey[restriction]{}, b.restrictIfOverdue) })
	}
}

func (b *labelBarrier) restrictIfOverdue(r *compile.Compiler) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.restriction.isTimerOn = false
	oldest := b.oldestWait()
	if oldest.IsZero() {
		return
	}
	if left := restrictAfter - time.Since(oldest); left > 0 {
		b.checkWaitAfter(left)
		return
	}
	b.startRestriction(r)
}

// deletePolicy applies a deletion, and starts the restriction at once if a relabeled object waits. The policy may be
// the last one that isolates a pod by its old labels.
func (b *labelBarrier) deletePolicy(n policy.Name, r *compile.Compiler) {
	b.mu.Lock()
	defer b.mu.Unlock()
	r.DeletePolicy(n)
	if !b.restriction.isActive && b.needsRestriction() {
		b.startRestriction(r)
	}
}

func (b *labelBarrier) startRestriction(r *compile.Compiler) {
	b.restriction.isActive = true
	for _, all := range b.allDeferred() {
		for k := range all {
			b.putPendingLabels(k, r)
		}
	}
}

// putPendingLabels gives the compiler the pending labels of a deferred object, if the compiler has the object.
func (b *labelBarrier) putPendingLabels(k objectKey, r *compile.Compiler) {
	switch c, _ := b.newestChange(k); {
	case c.pod != nil:
		if confirmed, known := r.KnownPod(k.PodKey); known && confirmed.UID == c.pod.UID {
			b.ipFilter.applyPods(identity.PodChange{Put: []identity.Pod{b.waitingPod(confirmed, *c.pod)}}, r)
		}
	case c.namespace != nil:
		if confirmed, known := r.KnownNamespace(k.Namespace); known {
			r.PutNamespace(b.waitingNamespace(confirmed, *c.namespace))
		}
	}
}

// waitingPod returns what the compiler gets while the newest version of a pod is deferred. Only the labels and named
// ports are held back.
func (b *labelBarrier) waitingPod(confirmed, newest identity.Pod) identity.Pod {
	p := newest
	p.Labels, p.Ports = confirmed.Labels, confirmed.Ports
	if b.restriction.isActive {
		p.PendingLabels = new(identity.MakeLabels(newest.Labels))
	}
	return p
}

// waitingNamespace returns what the compiler gets while the newest version of a namespace is deferred.
func (b *labelBarrier) waitingNamespace(confirmed, newest identity.Namespace) identity.Namespace {
	n := confirmed
	if !policy.IsAuditMode(newest.Mode) {
		n.Mode = newest.Mode // leaving audit mode restricts access, so it is not deferred
	}
	if b.restriction.isActive {
		n.PendingLabels = new(newest.LabelSet())
	}
	return n
}
