package enforce

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// Source is a watch that can wait until it has caught up with the API server.
type Source interface {
	// CatchUp returns once the enforcer has received everything that the API server currently has about a pod.
	CatchUp(context.Context, identity.PodKey) error
}

// SourceFunc adapts a function to a Source.
type SourceFunc func(context.Context, identity.PodKey) error

// CatchUp calls f.
func (f SourceFunc) CatchUp(ctx context.Context, pod identity.PodKey) error { return f(ctx, pod) }

// closeTimeout limits how long a CNI DEL waits for the kernel. The runtime retries after a timeout.
const closeTimeout = 20 * time.Second

// gate implements cni.Gate: it allows (opens) and blocks (closes) the traffic of pod interfaces through the enforcer.
type gate struct {
	enforcer *Enforcer
	sources  []Source
	barrier  *labelBarrier // nil if label changes are never deferred until policies have synced
}

// Prepare starts to query the API server about a pod, and returns immediately. The returned function blocks until one
// transaction has applied the pod's policies and unblocked its veth. The query ensures that those policies include
// every change made before Prepare was called, even if a watch lags. While the API server is unreachable, no pod is
// unblocked.
func (g gate) Prepare(ctx context.Context, p cni.Pod) func(cni.Attachment) error {
	pod, caughtUp := identity.PodKey{Namespace: p.Namespace, Name: p.Name}, make(chan error, 1)
	go func() { caughtUp <- g.catchUpAfterArrival(ctx, identity.PodRef{Pod: pod, UID: p.UID}) }()
	return func(a cni.Attachment) error {
		if err := <-caughtUp; err != nil {
			return fmt.Errorf("cannot confirm the policies of pod %s with the API server (%w): %w", pod, cni.ErrUnavailable, err)
		}
		return g.open(ctx, a)
	}
}

func (g gate) open(ctx context.Context, a cni.Attachment) error {
	pod := identity.PodKey{Namespace: a.Pod.Namespace, Name: a.Pod.Name}
	// Wait for deferred label changes too: the enforcer may have received a change of this pod's labels, but not
	// applied it yet.
	var deferred, hasIPConflict atomic.Bool
	err := g.enforcer.Await(ctx, func(*compile.Compiler) {}, func(c *compile.Compiler) bool {
		if g.barrier != nil {
			g.barrier.returnToQueue(pod)
			deferred.Store(g.barrier.hasDeferred(pod))
		}
		// Wait while the API server still assigns one of the IPs to another pod. Other nodes would map the IP to that
		// pod's identity, and grant this pod its access.
		hasIPConflict.Store(c.HasIPConflict(ConvertAttachment(a)))
		return !deferred.Load() && !hasIPConflict.Load()
	})
	switch {
	case err != nil && deferred.Load():
		return fmt.Errorf("the labels of pod %s or its namespace are waiting for earlier policies to arrive (%w): %w", pod, cni.ErrUnavailable, err)
	case err != nil && hasIPConflict.Load():
		return fmt.Errorf("an IP of pod %s (%v) still belongs to another pod in the API server (%w): %w", pod, a.Addresses, cni.ErrUnavailable, err)
	case err != nil:
		return fmt.Errorf("timed out applying the nftables rules of pod %s (%w): %w", pod, cni.ErrUnavailable, err)
	}
	err = g.enforcer.Await(ctx,
		func(c *compile.Compiler) { c.PutAttachment(ConvertAttachment(a)) },
		func(c *compile.Compiler) bool { return c.IsUnblocked(a.HostInterface) })
	if err != nil {
		return fmt.Errorf("timed out waiting for the agent to see pod %s/%s and apply its policies (%w): %w",
			a.Pod.Namespace, a.Pod.Name, cni.ErrUnavailable, err)
	}
	return nil
}

// catchUpAfterArrival is like catchUp, but repeats the queries for policies if the watch delivers the pod only after
// they began. With kine, an API server that lacked the pod can also have lacked the policies that were created before
// it.
func (g gate) catchUpAfterArrival(ctx context.Context, ref identity.PodRef) error {
	if g.barrier == nil {
		return g.catchUp(ctx, ref.Pod)
	}
	hasArrived := func(c *compile.Compiler) bool { return g.barrier.hasReceived(ref, c) }
	var wasKnown bool
	if err := g.enforcer.Query(ctx, func(c *compile.Compiler) { wasKnown = hasArrived(c) }); err != nil {
		return err
	}
	if err := g.catchUp(ctx, ref.Pod); err != nil || wasKnown {
		return err
	}
	if err := g.enforcer.Await(ctx, func(*compile.Compiler) {}, hasArrived); err != nil {
		return fmt.Errorf("timed out waiting for the agent to see the pod: %w", err)
	}
	return g.barrier.catchUpFor(ctx, ref.Pod)
}

// catchUp returns once the sources and the barrier's watches have delivered the API server's current state for a pod.
func (g gate) catchUp(ctx context.Context, pod identity.PodKey) error {
	group, queryCtx := errgroup.WithContext(ctx)
	for _, s := range g.sources {
		group.Go(func() error { return s.CatchUp(queryCtx, pod) })
	}
	if g.barrier == nil {
		return group.Wait()
	}
	group.Go(func() error { return g.barrier.catchUpFor(queryCtx, pod) })
	if err := group.Wait(); err != nil {
		return err
	}
	// A change that arrived during the queries may be newer than their results, so it needs queries of its own. Any
	// later change waits for the barrier's rate limit.
	var late atomic.Bool
	err := g.enforcer.Await(ctx, func(*compile.Compiler) { late.Store(len(g.barrier.queuedChangesOf(pod)) > 0) }, func(*compile.Compiler) bool { return true })
	if err != nil || !late.Load() {
		return nil // open reports an enforcer that does not respond
	}
	return g.barrier.catchUpFor(ctx, pod)
}

// Close returns once the attachment's traffic is blocked. Before the watches have synced it returns immediately,
// because the caller deletes the veth next, and waiting for the API server would only delay that.
// cni.Deps.EndsConnectionsFirst must therefore be false until then.
func (g gate) Close(ctx context.Context, a cni.Attachment) error {
	deleteAttachment := func(c *compile.Compiler) { c.DeleteAttachment(a.HostInterface) }
	if !g.enforcer.HasSynced() {
		g.enforcer.Update(deleteAttachment)
		return nil
	}
	// The rollback of a failed ADD has no deadline, and must not block forever if the kernel rejects writes.
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	return g.enforcer.Await(ctx, deleteAttachment, func(*compile.Compiler) bool { return true })
}

// Check returns an error if the attachment's traffic is blocked.
func (g gate) Check(ctx context.Context, a cni.Attachment) error {
	var opened bool
	err := g.enforcer.Await(ctx, func(*compile.Compiler) {}, func(c *compile.Compiler) bool {
		opened = c.IsUnblocked(a.HostInterface)
		return true
	})
	if err == nil && !opened {
		err = fmt.Errorf("attachment %s is closed: pod %s/%s is not known to the API server", a.Key, a.Pod.Namespace, a.Pod.Name)
	}
	return err
}

// ConvertAttachment converts a CNI attachment to the compiler's type.
func ConvertAttachment(a cni.Attachment) compile.Attachment {
	return compile.Attachment{
		Pod:       identity.PodKey{Namespace: a.Pod.Namespace, Name: a.Pod.Name},
		UID:       a.Pod.UID,
		Interface: a.HostInterface,
		MAC:       ruleset.MAC(a.PodMAC),
		Addresses: a.Addresses,
	}
}
