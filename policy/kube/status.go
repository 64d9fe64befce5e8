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

// AppliedPolicies tracks the ClusterNetworkPolicies that this node's rules are compiled from, and the digest of those
// that have been committed to the kernel. The zero value is ready to use.
type AppliedPolicies struct {
	mu     sync.Mutex
	all    map[string]Object
	taken  bool // a policy has changed since the last commit
	kernel string

	changed task.Signal
}

// Take records a change, and ignores NetworkPolicies. The caller must pass it together with the compiler's other input,
// so that the next commit includes every change recorded before it.
func (p *AppliedPolicies) Take(c Change) {
	if c.Name.Namespace != "" {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.all == nil {
		p.all = map[string]Object{}
	}
	p.taken = true
	delete(p.all, c.Name.Name)
	if c.Object != nil {
		p.all[c.Name.Name] = *c.Object
	}
	p.changed.Notify()
}

// Written records that all changes passed to Take have been committed to the kernel.
func (p *AppliedPolicies) Written() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.taken || p.kernel == "" {
		p.kernel, p.taken = Digest(slices.Collect(maps.Values(p.all))), false
		p.changed.Notify()
	}
}

// Changed returns a new channel that is signaled when the result of List or Digest changes.
func (p *AppliedPolicies) Changed() <-chan struct{} { return p.changed.Subscribe() }

// List returns the current policies, in no particular order.
func (p *AppliedPolicies) List() []Object {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Values(p.all))
}

// Digest returns the digest of the policies in the kernel, or "" before the first commit.
func (p *AppliedPolicies) Digest() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.kernel
}

// republishInterval is how often the digest is published again, in case another client has overwritten it.
const publishEvery = 5 * time.Second

// Publish calls publish with the digest of the committed policies whenever it changes, and periodically in case it was
// overwritten. It returns when ctx is canceled or publish fails.
func (p *AppliedPolicies) Publish(ctx context.Context, publish func(context.Context, string) error) error {
	changed := p.Changed()
	for {
		if digest := p.Digest(); digest != "" {
			if err := publish(ctx, digest); err != nil {
				return err
			}
		}
		rested := time.After(settled) // coalesce bursts of changes, because every agent receives each update
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-task.Beat(publishEvery):
		}
		select {
		case <-ctx.Done():
			return nil
		case <-rested:
		}
	}
}

const (
	// debounceDelay is how long the nodes' digests must be stable before conditions are written. It is also the minimum
	// interval between published digests.
	settled = time.Second
	// idlePollInterval is the interval between polls while nothing changes. Polling detects that this node has become
	// the status writer.
	rest = 5 * time.Second
	// maxWriteRetryDelay limits the backoff after a failure to write conditions.
	lastWait = 5 * time.Second
)

// StatusWriter writes the conditions of ClusterNetworkPolicies.
type StatusWriter struct {
	log      *slog.Logger
	policies func() []Object
	nodes    func() map[string]string
	set      func(context.Context, Status) error

	seen map[string]string
	last string // digest of the policies at the last poll
	same bool   // the last poll found no change
}

// NewStatusWriter returns a StatusWriter that writes conditions with set. policies must return none while another node
// is the writer. nodes returns each node's policy digest.
func NewStatusWriter(log *slog.Logger, policies func() []Object, nodes func() map[string]string, set func(context.Context, Status) error) *StatusWriter {
	return &StatusWriter{log: log, policies: policies, nodes: nodes, set: set}
}

// Run keeps the conditions up to date until ctx is canceled. A signal on policies or nodes triggers a poll after
// debounceDelay.
func (w *StatusWriter) Run(ctx context.Context, policies, nodes <-chan struct{}) {
	for wait := settled; ; {
		select {
		case <-ctx.Done():
			return
		case <-policies:
			wait = settled
			continue
		case <-nodes:
			wait = settled
			continue
		case <-task.Beat(wait):
		}
		err := w.look(ctx)
		if err == nil || ctx.Err() != nil {
			if wait = settled; w.same {
				wait = rest
			}
			continue
		}
		if wait == settled {
			w.log.Warn("failed to update ClusterNetworkPolicy conditions; retrying", "error", err)
		}
		wait = min(2*wait, lastWait)
	}
}

// poll writes any outdated conditions, but only if the policies and the nodes' digests are unchanged since the previous
// poll.
func (w *StatusWriter) look(ctx context.Context) error {
	policies := w.policies()
	if w.same = len(policies) == 0; w.same {
		return nil
	}
	nodes := w.nodes()
	digest := Digest(policies)
	w.same = digest == w.last && maps.Equal(nodes, w.seen)
	w.last, w.seen = digest, nodes
	if !w.same {
		return nil
	}
	for _, s := range Conditions(policies, nodes, time.Now()) {
		if err := w.set(ctx, s); err != nil {
			return err
		}
	}
	return nil
}
