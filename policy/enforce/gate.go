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

// Source is a watch that says when it has kept up with the API server.
type Source interface {
	// CatchUp returns when the enforcer has been handed all that the API server now says about a pod.
	CatchUp(context.Context, identity.PodKey) error
}

// closeLimit bounds how long a DEL waits for the kernel; the runtime tries again after it.
const closeLimit = 20 * time.Second

// gate opens and closes attachments through the enforcer. It is the CNI operations' cni.Gate.
type gate struct {
	enforcer *Enforcer
	sources  []Source
	order    *order // nil: nothing is held
}

// Prepare asks the API server what it says of a pod, and returns at once. The function that it returns does so when the kernel holds the
// pod's policy and, by the same transaction, lets its veth's packets pass. What was said to the API server before the call of Prepare is
// in that policy: a watch alone could bring it later. While the API server does not answer, nothing opens.
func (g gate) Prepare(ctx context.Context, p cni.Pod) func(cni.Attachment) error {
	pod, asked := identity.PodKey{Namespace: p.Namespace, Name: p.Name}, make(chan error, 1)
	go func() { asked <- g.catchUp(ctx, pod) }()
	return func(a cni.Attachment) error {
		if err := <-asked; err != nil {
			return fmt.Errorf("cannot confirm the policies of pod %s with the API server (%w): %w", pod, cni.ErrUnavailable, err)
		}
		return g.open(ctx, a)
	}
}

func (g gate) open(ctx context.Context, a cni.Attachment) error {
	pod := identity.PodKey{Namespace: a.Pod.Namespace, Name: a.Pod.Name}
	// What was said before may have been handed on and wait for earlier policies.
	var held, claimed atomic.Bool
	err := g.enforcer.Await(ctx, func(*compile.Compiler) {}, func(c *compile.Compiler) bool {
		held.Store(g.order != nil && g.order.holds(pod))
		// Other nodes know an address by the API. Had they another pod's identity for it, they would let pass what that
		// pod may.
		claimed.Store(c.Claimed(Attachment(a)))
		return !held.Load() && !claimed.Load()
	})
	switch {
	case err != nil && held.Load():
		return fmt.Errorf("the labels of pod %s or its namespace are waiting for earlier policies to arrive (%w): %w", pod, cni.ErrUnavailable, err)
	case err != nil && claimed.Load():
		return fmt.Errorf("an IP of pod %s (%v) still belongs to another pod in the API server (%w): %w", pod, a.Addresses, cni.ErrUnavailable, err)
	case err != nil:
		return fmt.Errorf("timed out applying the nftables rules of pod %s (%w): %w", pod, cni.ErrUnavailable, err)
	}
	err = g.enforcer.Await(ctx,
		func(c *compile.Compiler) { c.PutAttachment(Attachment(a)) },
		func(c *compile.Compiler) bool { return c.Opened(a.HostInterface) })
	if err != nil {
		return fmt.Errorf("timed out waiting for the agent to see pod %s/%s and apply its policies (%w): %w",
			a.Pod.Namespace, a.Pod.Name, cni.ErrUnavailable, err)
	}
	return nil
}

func (g gate) catchUp(ctx context.Context, pod identity.PodKey) error {
	group, ctx := errgroup.WithContext(ctx)
	for _, s := range g.sources {
		group.Go(func() error { return s.CatchUp(ctx, pod) })
	}
	return group.Wait()
}

// Close returns when the attachment's packets do not pass. Before the agent's first write they pass until the veth
// is deleted, which is the caller's next step; waiting for the API server then would only hold that up.
func (g gate) Close(ctx context.Context, a cni.Attachment) error {
	forget := func(c *compile.Compiler) { c.DeleteAttachment(a.HostInterface) }
	if !g.enforcer.Completed() {
		g.enforcer.Update(forget)
		return nil
	}
	// An undo has no deadline of its own; a kernel that refuses writes must not hold it for ever.
	ctx, cancel := context.WithTimeout(ctx, closeLimit)
	defer cancel()
	return g.enforcer.Await(ctx, forget, func(*compile.Compiler) bool { return true })
}

// Check returns why the attachment is not open, or nil.
func (g gate) Check(ctx context.Context, a cni.Attachment) error {
	var opened bool
	err := g.enforcer.Await(ctx, func(*compile.Compiler) {}, func(c *compile.Compiler) bool {
		opened = c.Opened(a.HostInterface)
		return true
	})
	if err == nil && !opened {
		err = fmt.Errorf("attachment %s is closed: pod %s/%s is not known to the API server", a.Key, a.Pod.Namespace, a.Pod.Name)
	}
	return err
}

// Attachment is an attachment of the CNI operations as the rules see it.
func Attachment(a cni.Attachment) compile.Attachment {
	return compile.Attachment{
		Pod:       identity.PodKey{Namespace: a.Pod.Namespace, Name: a.Pod.Name},
		UID:       a.Pod.UID,
		Interface: a.HostInterface,
		MAC:       ruleset.MAC(a.PodMAC),
		Addresses: a.Addresses,
	}
}
