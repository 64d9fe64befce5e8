package enforce

import (
	"context"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
)

// catchUpFor returns once the enforcer has received the current policies and Namespace of a starting pod. The same
// queries confirm the deferred label changes of the pod and its namespace, without waiting for the rate limit of
// labelBarrier.run. The changes stay queued meanwhile, so they are not lost if a query fails or hangs.
func (b *labelBarrier) catchUpFor(ctx context.Context, pod identity.PodKey) error {
	if b.sources == (Sources{}) {
		return nil
	}
	deferred := b.queuedChangesOf(pod)
	changes := map[objectKey]deferredChange{
		keyOfNamespace(podStartKey, pod.Namespace): {mustSync: compile.SyncScope{Namespaces: []string{pod.Namespace}, EgressGateways: true}},
	}
	maps.Copy(changes, deferred)
	queries, queryCtx := errgroup.WithContext(ctx)
	for _, q := range b.planQueries(changes) {
		queries.Go(func() error { return q.catchUp(queryCtx) })
	}
	if err := queries.Wait(); err != nil {
		return err
	}
	if len(deferred) > 0 {
		b.enforcer.Update(func(r *compile.Compiler) { b.applyConfirmed(deferred, r) })
	}
	return nil
}

// canWaitForADD reports whether a deferred pod needs no queries of its own yet: it is new, it has no IP through which
// its labels could take effect, it is not bound to another node, and every CNI ADD makes the queries that it needs.
func (b *labelBarrier) canWaitForADD(p identity.Pod, scope compile.SyncScope, r *compile.Compiler) bool {
	_, known := r.KnownPod(p.Key())
	return b.node != "" && (p.Node == "" || p.Node == b.node) && !known && len(p.Addresses) == 0 && !r.IsAttached(p.Key()) &&
		!slices.ContainsFunc(scope.Namespaces, func(n string) bool { return n != p.Namespace })
}

// hasReceived reports whether the watch has delivered a pod. An empty UID matches any.
func (b *labelBarrier) hasReceived(ref identity.PodRef, r *compile.Compiler) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	p, known := r.KnownPod(ref.Pod)
	if c, deferred := b.newestChange(keyOfPod(ref.Pod)); deferred {
		p, known = *c.pod, true
	}
	return known && (p.UID == ref.UID || p.UID == "" || ref.UID == "")
}

func (b *labelBarrier) setNode(name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.node = name
}

// returnToQueue lets labelBarrier.run handle a pod's change that arrived after the queries of its CNI ADD.
func (b *labelBarrier) returnToQueue(pod identity.PodKey) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if c := b.queued[keyOfPod(pod)]; c.awaitsCNIAdd {
		c.awaitsCNIAdd = false
		b.deferChange(keyOfPod(pod), c)
	}
}

// queuedChangesOf returns the changes of a pod and of its namespace for which no query has started yet.
func (b *labelBarrier) queuedChangesOf(pod identity.PodKey) map[objectKey]deferredChange {
	b.mu.Lock()
	defer b.mu.Unlock()
	changes := map[objectKey]deferredChange{}
	for _, k := range []objectKey{keyOfPod(pod), keyOfNamespace(namespaceKey, pod.Namespace)} {
		if c, ok := b.queued[k]; ok {
			changes[k] = c
		}
	}
	return changes
}

// defersSameFields reports whether two changes with the same key agree in all fields that the barrier defers.
func (c deferredChange) defersSameFields(o deferredChange) bool {
	if c.namespace != nil {
		return c.namespace.Mode == o.namespace.Mode && maps.Equal(c.namespace.Labels, o.namespace.Labels)
	}
	if c.pod == nil {
		return true
	}
	return c.pod.UID == o.pod.UID && maps.Equal(c.pod.Labels, o.pod.Labels) && slices.Equal(c.pod.Ports, o.pod.Ports)
}

// applyConfirmed applies the latest state of each object whose deferred fields still equal those in confirmed.
func (b *labelBarrier) applyConfirmed(confirmed map[objectKey]deferredChange, r *compile.Compiler) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for k, c := range confirmed {
		latest, queued := b.queued[k]
		if !queued || !latest.defersSameFields(c) {
			continue
		}
		b.discard(k)
		if latest.namespace != nil {
			r.PutNamespace(*latest.namespace)
		} else {
			b.ipFilter.applyPods(identity.PodChange{Put: []identity.Pod{*latest.pod}}, r)
		}
	}
}
