package enforce

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// Input hands an Enforcer what the API server and other nodes say of pods, namespaces and nodes: pods with the addresses that
// count, changes of labels behind the policies that were made before them, and networks with the pod CIDRs of Nodes that are
// gone.
type Input struct {
	enforcer *Enforcer
	order    *order
	screen   *screen
	hints    *hintQueue
	modes    namespaceModes

	// Only the enforcer's goroutine uses these.
	network  compile.Network
	fits     func(netip.Prefix) bool // nil before the first network
	released releasedCIDRs
	expiry   *time.Timer
}

// NewInput makes the input of an enforcer. The number of nodes in the cluster spaces the questions to the API server.
func NewInput(log *slog.Logger, e *Enforcer, sources Sources, nodes func() int) *Input {
	s := newScreen()
	return &Input{enforcer: e, screen: s, order: newOrder(log, e, s, sources, nodes), hints: newHintQueue(e)}
}

// Run hands on changes of labels that were held, until ctx ends.
func (in *Input) Run(ctx context.Context) error { return in.order.run(ctx) }

// Complete lets the enforcer write, as soon as it has all that the API server had at the call. It is called once, when the
// watches have brought their first lists.
func (in *Input) Complete(ctx context.Context) error { return in.order.complete(ctx) }

// Pods hands in a change of pods, and returns at once.
func (in *Input) Pods(c identity.PodChange) {
	in.enforcer.Put(changed(c, identity.Pod.Key), func(r *compile.Compiler) { in.order.pods(c, r) })
}

// Namespaces hands in a change of namespaces, and returns at once.
func (in *Input) Namespaces(c identity.NamespaceChange) {
	in.modes.take(c)
	in.enforcer.Put(changed(c, func(n identity.Namespace) string { return n.Name }), func(r *compile.Compiler) { in.order.namespaces(c, r) })
}

// Policy takes in a changed policy, and is called by who owns the compiler.
func (in *Input) Policy(p policy.Policy, r *compile.Compiler) { in.order.policy(p, r) }

// everyOf is all objects of a kind.
type everyOf[T any] struct{}

// changed is what a change is of: one object, or all of a kind.
func changed[T any, K comparable](c identity.Change[T, K], key func(T) K) any {
	switch {
	case c.All:
		return everyOf[T]{}
	case len(c.Delete) > 0:
		return c.Delete[0]
	}
	return key(c.Put[0])
}

// Network hands in the nodes. A pod CIDR that a Node has had stays the cluster's for an hour, as long as it fits.
func (in *Input) Network(n compile.Network, fits func(netip.Prefix) bool) {
	// The queue is that of policies, so a policy that is handed in later never meets older Node labels.
	in.enforcer.Put(everyOf[policy.Node]{}, func(r *compile.Compiler) {
		if in.fits == nil {
			in.released.inherit(n.Unassigned(in.enforcer.found), time.Now())
		}
		in.network, in.fits = n, fits
		in.setNetwork(r)
		in.screen.nodes(n.Nodes, r)
	})
}

// setNetwork gives the compiler the latest network with the released CIDRs, and runs again when the next of those expires.
func (in *Input) setNetwork(r *compile.Compiler) {
	r.SetNetwork(in.released.keep(in.network, time.Now(), in.fits))
	if in.expiry != nil {
		in.expiry.Stop()
	}
	if at, ok := in.released.nextExpiry(); ok {
		in.expiry = time.AfterFunc(time.Until(at), func() { in.enforcer.Put(everyOf[releasedCIDR]{}, in.setNetwork) })
	}
}

// Written returns when the kernel has what was handed in before. While the enforcer does not write yet, it returns at once: the
// table as it was found holds.
func (in *Input) Written(ctx context.Context) error {
	if !in.enforcer.Completed() {
		return nil
	}
	return in.enforcer.Await(ctx, func(*compile.Compiler) {}, func(*compile.Compiler) bool { return true })
}

// Hint hands in what another node says of its pods' addresses, and returns at once.
func (in *Input) Hint(h identity.Hint) { in.hints.take(h) }

// DropHints forgets the hints whose time is over.
func (in *Input) DropHints(now time.Time) { in.hints.forget(now) }

// Problems returns Diagnostics as text.
func (in *Input) Problems() []string { return agentapi.ProblemTexts(in.Diagnostics()) }

// Diagnostics reports untrusted pod IPs, label changes whose order is unconfirmed, and invalid policy modes.
func (in *Input) Diagnostics() []agentapi.Problem {
	return slices.Concat(in.screen.Problems(), in.order.Problems(), in.modes.Problems())
}
