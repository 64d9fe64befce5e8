package kube

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/conditions"
	"github.com/kithnet/kith/policy/conditions/writer"
)

// AppliedPolicies tracks the ClusterNetworkPolicies that this node's rules are compiled from. It also holds the digest
// (hash) of the policies that were last committed to the kernel. The zero value is ready to use.
type AppliedPolicies struct {
	mu              sync.Mutex
	byName          map[string]ClusterPolicyState
	dirty           bool // a policy has changed since the last commit
	committedDigest string

	changed task.Signal
}

// Record records a change to a ClusterNetworkPolicy, and ignores changes to NetworkPolicies. Call it at the same point
// at which the change is passed to the compiler, because MarkCommitted assumes that a commit includes every change
// recorded before it.
func (p *AppliedPolicies) Record(c Change) {
	if c.Name.Namespace != "" {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byName == nil {
		p.byName = map[string]ClusterPolicyState{}
	}
	p.dirty = true
	delete(p.byName, c.Name.Name)
	if c.ClusterPolicy != nil {
		p.byName[c.Name.Name] = *c.ClusterPolicy
	}
	p.changed.Notify()
}

// MarkCommitted records that all changes passed to Record have been committed to the kernel.
func (p *AppliedPolicies) MarkCommitted() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dirty || p.committedDigest == "" {
		p.committedDigest, p.dirty = Digest(slices.Collect(maps.Values(p.byName))), false
		p.changed.Notify()
	}
}

// Changed returns a new channel that is signaled when the result of List or Digest changes.
func (p *AppliedPolicies) Changed() <-chan struct{} { return p.changed.Subscribe() }

// Republish makes Publish call its function again soon, for a caller that publishes more than the digest.
func (p *AppliedPolicies) Republish() { p.changed.Notify() }

// List returns the current policies, in no particular order.
func (p *AppliedPolicies) List() []ClusterPolicyState {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Values(p.byName))
}

// Digest returns the digest of the policies in the kernel, or "" before the first commit.
func (p *AppliedPolicies) Digest() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.committedDigest
}

// republishInterval is how often the digest is published again, in case another client has overwritten it.
const republishInterval = 5 * time.Second

// Publish calls publish with the digest of the committed policies whenever the digest changes, and also periodically in
// case another client has overwritten the published value. It returns when ctx is canceled or publish fails.
func (p *AppliedPolicies) Publish(ctx context.Context, publish func(context.Context, string) error) error {
	changed := p.Changed()
	for {
		if digest := p.Digest(); digest != "" {
			if err := publish(ctx, digest); err != nil {
				return err
			}
		}
		// coalesce bursts of changes, because every published digest is sent to all agents
		cooldown := time.After(debounceDelay)
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-task.AfterAligned(republishInterval):
		}
		select {
		case <-ctx.Done():
			return nil
		case <-cooldown:
		}
	}
}

// debounceDelay is the minimum interval between published digests.
const debounceDelay = time.Second

// Conditions returns what the agent's writer of conditions needs for ClusterNetworkPolicies. set stores a status.
func (p *AppliedPolicies) Conditions(set func(context.Context, StatusUpdate) error) writer.Kind {
	return writer.Kind{
		Name: "ClusterNetworkPolicy", Changed: p.Changed(),
		HasObjects: func() bool {
			p.mu.Lock()
			defer p.mu.Unlock()
			return p.committedDigest != "" && len(p.byName) > 0
		},
		Updates: func(nodes []conditions.Node) (all []conditions.Update) {
			objects, uids := p.List(), map[string]string{}
			for _, o := range objects {
				uids[o.Name] = o.UID
			}
			for _, s := range outdatedStatuses(objects, nodes, time.Now()) {
				all = append(all, conditions.Update{UID: uids[s.Name], Conditions: s.Conditions, Write: func(ctx context.Context) error { return set(ctx, s) }})
			}
			return all
		},
	}
}
