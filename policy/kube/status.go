package kube

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/task"
)

// AppliedPolicies tracks the ClusterNetworkPolicies that this node's rules are compiled from. It also holds the digest
// (hash) of the policies that were last committed to the kernel. The zero value is ready to use.
type AppliedPolicies struct {
	mu              sync.Mutex
	byName          map[string]Object
	dirty           bool // a policy has changed since the last commit
	committedDigest string

	changed task.Signal
}

// Take records a change to a ClusterNetworkPolicy, and ignores changes to NetworkPolicies. Call it at the same point at
// which the change is passed to the compiler, because Written assumes that a commit includes every change recorded
// before it.
func (p *AppliedPolicies) Take(c Change) {
	if c.Name.Namespace != "" {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byName == nil {
		p.byName = map[string]Object{}
	}
	p.dirty = true
	delete(p.byName, c.Name.Name)
	if c.Object != nil {
		p.byName[c.Name.Name] = *c.Object
	}
	p.changed.Notify()
}

// Written records that all changes passed to Take have been committed to the kernel.
func (p *AppliedPolicies) Written() {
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
func (p *AppliedPolicies) List() []Object {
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
		case <-task.Beat(republishInterval):
		}
		select {
		case <-ctx.Done():
			return nil
		case <-cooldown:
		}
	}
}

const (
	// debounceDelay is how long the nodes' digests must be stable before conditions are written. It is also the minimum
	// interval between published digests.
	debounceDelay = time.Second
	// idlePollInterval is the interval between polls while nothing changes. Only one node writes conditions, and idle
	// polling is how this node notices that it has taken over that role.
	idlePollInterval = 5 * time.Second
	// maxWriteRetryDelay limits the backoff after a failure to write conditions.
	maxWriteRetryDelay = 5 * time.Second
)

// StatusWriter writes the conditions of ClusterNetworkPolicies.
type StatusWriter struct {
	log          *slog.Logger
	listPolicies func() []Object
	nodeDigests  func() map[string]string
	setStatus    func(context.Context, Status) error

	lastNodeDigests   map[string]string
	lastPolicyDigest  string // digest of the policies at the last poll
	lastPollUnchanged bool   // the last poll found no change
}

// NewStatusWriter returns a StatusWriter that writes conditions by calling set. The function policies returns the
// policies to update, and must return none while another node is responsible for writing conditions. The function nodes
// returns the policy digest of each node.
func NewStatusWriter(log *slog.Logger, policies func() []Object, nodes func() map[string]string, set func(context.Context, Status) error) *StatusWriter {
	return &StatusWriter{log: log, listPolicies: policies, nodeDigests: nodes, setStatus: set}
}

// Run keeps the conditions up to date until ctx is canceled. A signal on the policies or nodes channel triggers a poll
// after debounceDelay.
func (w *StatusWriter) Run(ctx context.Context, policies, nodes <-chan struct{}) {
	for wait := debounceDelay; ; {
		select {
		case <-ctx.Done():
			return
		case <-policies:
			wait = debounceDelay
			continue
		case <-nodes:
			wait = debounceDelay
			continue
		case <-task.Beat(wait):
		}
		err := w.writeConditionsIfStable(ctx)
		if err == nil || ctx.Err() != nil {
			if wait = debounceDelay; w.lastPollUnchanged {
				wait = idlePollInterval
			}
			continue
		}
		if wait == debounceDelay {
			w.log.Warn("failed to update ClusterNetworkPolicy conditions; retrying", "error", err)
		}
		wait = min(2*wait, maxWriteRetryDelay)
	}
}

// writeConditionsIfStable performs one poll. It writes any outdated conditions, but only if the policies and the nodes'
// digests are unchanged since the previous poll.
func (w *StatusWriter) writeConditionsIfStable(ctx context.Context) error {
	policies := w.listPolicies()
	if w.lastPollUnchanged = len(policies) == 0; w.lastPollUnchanged {
		return nil
	}
	nodes := w.nodeDigests()
	digest := Digest(policies)
	w.lastPollUnchanged = digest == w.lastPolicyDigest && maps.Equal(nodes, w.lastNodeDigests)
	w.lastPolicyDigest, w.lastNodeDigests = digest, nodes
	if !w.lastPollUnchanged {
		return nil
	}
	for _, s := range Conditions(policies, nodes, time.Now()) {
		if err := w.setStatus(ctx, s); err != nil {
			return err
		}
	}
	return nil
}
