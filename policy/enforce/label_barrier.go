package enforce

import (
	"cmp"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// labelBarrier keeps a label change from being applied before policy changes that were made earlier. That can happen
// because each kind of object has its own watch, and the pod watch may be ahead of the policy watch. A relabeled pod
// could then lose the policy for its old labels before the policy for its new labels has arrived, or an outdated policy
// could allow it as a peer.
//
// A change that could widen access under the known policies is therefore deferred until the policy watches have
// delivered everything that the API server had when the change arrived. All other changes are applied immediately.
// After a long wait, a deferred change already revokes what it denies: see restriction.
type labelBarrier struct {
	log            *slog.Logger
	enforcer       *Enforcer
	ipFilter       *podIPFilter
	sources        Sources
	egressGateways ClusterPolicySource // may be nil
	nodeCount      func() int          // number of nodes in the cluster, for rate limiting
	share          *rateShare
	changeDeferred task.Signal // signaled when run has work: a deferred change, a retry or an empty round
	terminating    terminatingNamespaces

	mu          sync.Mutex
	enabled     bool
	node        string                       // this node's name; empty until the first Network update
	queued      map[objectKey]deferredChange // deferred changes for which no API query has started yet
	rounds      []*queryRound                // deferred changes that are waiting for API queries, oldest first
	localPods   map[identity.PodKey]struct{} // the attached pods that may have a deferred change
	deferrals   uint64                       // counts the calls of deferChange
	restriction restriction
}

// objectKey identifies the subject of a deferredChange. Name is empty unless kind is podKey.
type objectKey struct {
	kind keyKind
	identity.PodKey
}

type keyKind uint8

const (
	podKey keyKind = iota
	namespaceKey
	// policyModeKey identifies a namespace's policies that are waiting for the Namespace watch to confirm its mode
	// (enforce or audit).
	policyModeKey
	// podStartKey identifies the queries that every pod start in a namespace needs.
	podStartKey
)

func keyOfPod(pod identity.PodKey) objectKey { return objectKey{podKey, pod} }

func keyOfNamespace(kind keyKind, namespace string) objectKey {
	return objectKey{kind, identity.PodKey{Namespace: namespace}}
}

// deferredChange is the new state of a pod or of a namespace. Exactly one of the two pointers is set, except that both
// are nil for a policyModeKey or a podStartKey.
type deferredChange struct {
	pod          *identity.Pod
	namespace    *identity.Namespace
	mustSync     compile.SyncScope
	isNewPod     bool
	awaitsCNIAdd bool      // run skips the change, because the queries of the pod's CNI ADD will confirm it
	sequence     uint64    // the value of labelBarrier.deferrals at the oldest change that this one includes
	since        time.Time // when the oldest change that this one includes began to wait for a round
}

func newLabelBarrier(log *slog.Logger, e *Enforcer, s *podIPFilter, sources Sources, nodes func() int) *labelBarrier {
	return &labelBarrier{
		log: log, enforcer: e, ipFilter: s, sources: sources, nodeCount: nodes,
		share:  &rateShare{enforcer: e, estimates: map[string]nodeCountEstimate{}},
		queued: map[objectKey]deferredChange{}, localPods: map[identity.PodKey]struct{}{}, terminating: terminatingNamespaces{},
	}
}

// enable starts deferring changes. Before the watches have synced nothing is written to the kernel, so no change needs
// to wait.
func (b *labelBarrier) enable() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.enabled = true
}

// hasDeferred reports whether a change of a pod or of its namespace is deferred.
func (b *labelBarrier) hasDeferred(pod identity.PodKey) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.defers(keyOfPod(pod)) || b.defers(keyOfNamespace(namespaceKey, pod.Namespace))
}

// deferredIPs returns the IPs in the statuses of the pods that have a deferred change.
func (b *labelBarrier) deferredIPs() (ips []netip.Addr) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, all := range b.allDeferred() {
		for _, c := range all {
			if c.pod != nil {
				ips = append(ips, c.pod.Addresses...)
			}
		}
	}
	return ips
}

func (b *labelBarrier) defers(k objectKey) bool {
	_, deferred := b.newestChange(k)
	return deferred
}

// allDeferred returns the queued changes, and those of each round.
func (b *labelBarrier) allDeferred() []map[objectKey]deferredChange {
	all := []map[objectKey]deferredChange{b.queued}
	for _, round := range b.rounds {
		all = append(all, round.changes)
	}
	return all
}

func (b *labelBarrier) newestChange(k objectKey) (deferredChange, bool) {
	if c, queued := b.queued[k]; queued {
		return c, true
	}
	return b.newestInRounds(k)
}

func (b *labelBarrier) newestInRounds(k objectKey) (deferredChange, bool) {
	for _, round := range slices.Backward(b.rounds) {
		if c, found := round.changes[k]; found {
			return c, true
		}
	}
	return deferredChange{}, false
}

// applyPolicy applies a changed policy. If the change would stop the policy's enforcement only because its Namespace is
// in audit mode, the policy stays enforced until the Namespace watch has caught up, since the known mode may be
// outdated.
func (b *labelBarrier) applyPolicy(p policy.Policy, r *compile.Compiler) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.enabled {
		r.PutPolicy(p)
	} else if r.PutPolicyDeferringAudit(p) {
		b.deferChange(keyOfNamespace(policyModeKey, p.Namespace), deferredChange{})
	}
}

// applyPods applies a change of pods, but defers label and named port changes that could widen access. A pod's other
// fields are still applied immediately, so that its IPs stay current and its termination is noticed.
func (b *labelBarrier) applyPods(c identity.PodChange, r *compile.Compiler) {
	b.mu.Lock()
	defer b.mu.Unlock()
	immediate := identity.PodChange{All: c.All, Delete: c.Delete}
	if c.All {
		listed := make(map[objectKey]bool, len(c.Put))
		for _, p := range c.Put {
			listed[keyOfPod(p.Key())] = true
		}
		b.discardExcept(func(k objectKey) bool { return k.kind != podKey || listed[k] })
	}
	for _, pod := range c.Delete {
		b.discard(keyOfPod(pod))
	}
	for _, p := range c.Put {
		if !b.enabled {
			immediate.Put = append(immediate.Put, p)
			continue
		}
		k := keyOfPod(p.Key())
		before, known := r.KnownPod(p.Key())
		isNew := !known || before.UID != p.UID
		if isNew && !b.defers(k) {
			b.share.newPods.Add(1)
		}
		scope, mustWait := b.podSyncScope(p, r)
		if !mustWait {
			b.discard(k)
			immediate.Put = append(immediate.Put, p)
			continue
		}
		b.deferChange(k, deferredChange{pod: &p, mustSync: scope, isNewPod: isNew, awaitsCNIAdd: b.canWaitForADD(p, scope, r)})
		if r.IsAttached(p.Key()) {
			b.localPods[p.Key()] = struct{}{}
		}
		if !isNew {
			r.MarkLabelsOutdated(p.Key())
			immediate.Put = append(immediate.Put, b.waitingPod(before, p))
		} else if known {
			immediate.Delete = append(immediate.Delete, p.Key())
		}
	}
	b.ipFilter.applyPods(immediate, r)
}

// podSyncScope is like Compiler.PodSyncScope, which knows only the policies that apply to local pods now. While a local
// pod's change is deferred, other policies are about to apply, so every other label change waits too.
func (b *labelBarrier) podSyncScope(p identity.Pod, r *compile.Compiler) (compile.SyncScope, bool) {
	scope, mustWait := r.PodSyncScope(p)
	maps.DeleteFunc(b.localPods, func(pod identity.PodKey, _ struct{}) bool { return !b.defers(keyOfPod(pod)) })
	if len(b.localPods) == 0 || r.SameLabels(p) {
		return scope, mustWait
	}
	for k := range b.localPods {
		if k != p.Key() {
			scope.Namespaces, mustWait = append(scope.Namespaces, k.Namespace), true
		}
	}
	slices.Sort(scope.Namespaces)
	scope.Namespaces = slices.Compact(scope.Namespaces)
	return scope, mustWait
}

// applyNamespaces applies a change of namespaces, and defers the changes that could widen access.
func (b *labelBarrier) applyNamespaces(c identity.NamespaceChange, r *compile.Compiler) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.terminating.update(c, r)
	if c.All {
		listed := make(map[string]bool, len(c.Put))
		for _, n := range c.Put {
			listed[n.Name] = true
		}
		b.discardExcept(func(k objectKey) bool { return k.kind != namespaceKey || listed[k.Namespace] })
	}
	var immediate []identity.Namespace
	for _, n := range c.Put {
		k := keyOfNamespace(namespaceKey, n.Name)
		scope, mustWait := compile.SyncScope{}, false
		if b.enabled {
			scope, mustWait = r.NamespaceSyncScope(n)
		}
		if !mustWait {
			b.discard(k)
			immediate = append(immediate, n)
			continue
		}
		b.deferChange(k, deferredChange{namespace: &n, mustSync: scope})
		if before, known := r.KnownNamespace(n.Name); known {
			if !slices.Equal(before.LabelSet(), n.LabelSet()) {
				r.MarkLabelsOutdated(k.PodKey)
			}
			immediate = append(immediate, b.waitingNamespace(before, n))
		}
	}
	if c.All {
		r.ReplaceNamespaces(immediate)
		return
	}
	for _, n := range immediate {
		r.PutNamespace(n)
	}
	for _, name := range c.Delete {
		b.discard(keyOfNamespace(namespaceKey, name))
		r.DeleteNamespace(name)
	}
}

func (b *labelBarrier) deferChange(k objectKey, c deferredChange) {
	b.timeDeferral()
	b.deferrals++
	if !c.awaitsCNIAdd {
		c.since = cmp.Or(b.queued[k].since, time.Now())
	}
	c.sequence = cmp.Or(b.queued[k].sequence, b.deferrals)
	b.queued[k] = c
	b.changeDeferred.Notify()
}

// checkpoint returns a function that reports whether the changes deferred so far have been applied. It ignores new pods
// that are left to their CNI ADD, because those pods have no IP yet.
func (b *labelBarrier) checkpoint() (passed func() bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	last := b.deferrals
	return func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		for _, all := range b.allDeferred() {
			for _, c := range all {
				if c.sequence <= last && !c.awaitsCNIAdd {
					return false
				}
			}
		}
		return true
	}
}

// discard drops an object's deferred changes. It is called when the object is deleted, or when its latest state can be
// applied immediately.
func (b *labelBarrier) discard(k objectKey) {
	delete(b.queued, k)
	for _, round := range b.rounds {
		delete(round.changes, k)
	}
	if len(b.rounds) > 0 && !b.rounds[0].isWaiting() {
		b.changeDeferred.Notify()
	}
}

func (b *labelBarrier) discardExcept(keep func(objectKey) bool) {
	for _, all := range b.allDeferred() {
		for k := range all {
			if !keep(k) {
				b.discard(k)
			}
		}
	}
}

// startRound moves the queued changes to a new round, and returns them.
func (b *labelBarrier) startRound() map[objectKey]deferredChange {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.rounds) == maxWaitingRounds {
		return nil
	}
	taken := map[objectKey]deferredChange{}
	needsRound := false
	for k, c := range b.queued {
		// An update of fields that are not deferred, such as the status, is applied with the earlier change.
		earlier, waits := b.newestInRounds(k)
		followsEarlier := waits && c.defersSameFields(earlier)
		if followsEarlier || c.awaitsCNIAdd {
			continue
		}
		taken[k] = c
		// The zone labels of a binding rarely need a round (see applyDeferredPod). They join the round of a later
		// change, so that it cannot overtake them.
		isBinding := waits && c.isNewPod && earlier.pod.Node == "" && c.pod.Node != ""
		needsRound = needsRound || !isBinding
	}
	if !needsRound {
		return nil
	}
	for k := range taken {
		delete(b.queued, k)
	}
	b.rounds = append(b.rounds, &queryRound{started: time.Now(), changes: maps.Clone(taken), queries: b.planQueries(taken)})
	return taken
}

// applyRounds applies the changes of all rounds up to last, unless that has happened already.
func (b *labelBarrier) applyRounds(last *queryRound, r *compile.Compiler) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for range slices.Index(b.rounds, last) + 1 {
		changes := b.rounds[0].changes
		b.rounds = slices.Delete(b.rounds, 0, 1)
		for k, c := range changes {
			switch {
			case c.pod != nil:
				b.applyDeferredPod(*c.pod, r)
			case c.namespace != nil:
				n := *c.namespace
				if newer, waits := b.newestChange(k); waits {
					n = b.waitingNamespace(n, *newer.namespace)
				}
				r.PutNamespace(n)
			case !b.defers(k): // a later change of a policy needs a later confirmation of the mode
				r.ApplyDeferredAudit(k.Namespace)
			}
		}
	}
	if len(b.queued) > 0 {
		b.changeDeferred.Notify()
	}
}

// applyDeferredPod applies a pod's deferred labels and ports, and takes all other fields from its newest version. It
// then treats that version as if it had just arrived, so labels that cannot widen access need no second round. The API
// server adds such labels when it binds a pod to a node in a zone.
func (b *labelBarrier) applyDeferredPod(p identity.Pod, r *compile.Compiler) {
	k := keyOfPod(p.Key())
	c, newer := b.newestChange(k)
	if newer {
		if c.pod.UID != p.UID {
			return
		}
		p = b.waitingPod(p, *c.pod)
	}
	b.ipFilter.applyPods(identity.PodChange{Put: []identity.Pod{p}}, r)
	if newer {
		if _, mustWait := b.podSyncScope(*c.pod, r); !mustWait {
			b.discard(k)
			b.ipFilter.applyPods(identity.PodChange{Put: []identity.Pod{*c.pod}}, r)
		}
	}
}

// Problems reports a problem while label changes have waited unusually long for their queries.
func (b *labelBarrier) Problems() []agentapi.Problem {
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.IndexFunc(b.rounds, (*queryRound).isWaiting)
	if i < 0 {
		return nil
	}
	oldest := b.rounds[i]
	p := agentapi.Problem{Code: agentapi.CodePolicyOrderUnconfirmed, Detail: "label changes and new pods are waiting for the API server to confirm the policies"}
	if oldest.err != nil {
		p.Detail += ": " + oldest.err.Error()
	}
	return problems.AfterGrace(time.Since(oldest.started), p)
}
