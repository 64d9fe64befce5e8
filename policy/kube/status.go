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

// AppliedPolicies are the ClusterNetworkPolicies that the kernel's rules are made of, and the digest of those that the kernel
// has. The zero value has none.
type AppliedPolicies struct {
	mu     sync.Mutex
	all    map[string]Object
	taken  bool // something, since the kernel was written
	kernel string

	changed task.Signal
}

// Take takes in a change. It is called with the rest of the rules' input, so that a write has all that was taken before it.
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

// Written notes that the kernel has all that was taken.
func (p *AppliedPolicies) Written() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.taken || p.kernel == "" {
		p.kernel, p.taken = Digest(slices.Collect(maps.Values(p.all))), false
		p.changed.Notify()
	}
}

// Changed returns a new subscription to changes of List and of Digest.
func (p *AppliedPolicies) Changed() <-chan struct{} { return p.changed.Subscribe() }

// List returns what was taken, in no order.
func (p *AppliedPolicies) List() []Object {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Values(p.all))
}

// Digest returns that of what the kernel has; empty: nothing is known of the kernel yet.
func (p *AppliedPolicies) Digest() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.kernel
}

// publishEvery is how often it is looked at whether somebody has undone what was published.
const publishEvery = 5 * time.Second

// Publish tells publish the digest of what the kernel has when that changes, and again and again until ctx ends: somebody may undo
// what it has written. It ends with an error of publish.
func (p *AppliedPolicies) Publish(ctx context.Context, publish func(context.Context, string) error) error {
	changed := p.Changed()
	for {
		if digest := p.Digest(); digest != "" {
			if err := publish(ctx, digest); err != nil {
				return err
			}
		}
		rested := time.After(settled) // all agents hear of what is published: many changes at once are one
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
	// settled is how long what nodes enforce must stay the same before conditions say it.
	settled = time.Second
	// rest is the time between two looks when the last found nothing new: this node may have become the one that writes conditions.
	rest = 5 * time.Second
	// lastWait is the longest pause after conditions could not be written.
	lastWait = 5 * time.Second
)

// StatusWriter writes the conditions of ClusterNetworkPolicies.
type StatusWriter struct {
	log      *slog.Logger
	policies func() []Object
	nodes    func() map[string]string
	set      func(context.Context, Status) error

	seen map[string]string
	last string // the digest of the policies when looked at last
	same bool   // the last look found nothing new
}

// NewStatusWriter makes one that writes by set. It asks for the policies, which are none as long as another node writes, and
// for the digest of what each node enforces.
func NewStatusWriter(log *slog.Logger, policies func() []Object, nodes func() map[string]string, set func(context.Context, Status) error) *StatusWriter {
	return &StatusWriter{log: log, policies: policies, nodes: nodes, set: set}
}

// Run keeps the conditions true until ctx ends. It looks soon after it has received that policies, or what nodes enforce, may be others.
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

// look writes what is to be written, once nothing has changed since the last look.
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
