package enforce

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// Input feeds an Enforcer with the pods, namespaces and nodes from the API server, and with announcements from other
// nodes. It removes untrusted pod IPs, defers label changes until earlier policies have arrived, and retains the pod
// CIDRs of deleted Nodes.
type Input struct {
	enforcer      *Enforcer
	barrier       *labelBarrier
	ipFilter      *podIPFilter
	announcements *announcementQueue
	invalidModes  invalidModeTracker
	node          atomic.Value // this node's name; nil until the first Network call

	// Only the enforcer's goroutine uses network and the fields below.
	network compile.Network
	// reports whether a released pod CIDR may be retained; nil until the first Network update
	isValidCIDR     func(netip.Prefix) bool
	releasedCIDRs   releasedCIDRs
	cidrExpiryTimer *time.Timer
}

// NewInput returns the Input of an enforcer. nodes returns the number of nodes in the cluster, which scales the delay
// between queries to the API server.
func NewInput(log *slog.Logger, e *Enforcer, sources Sources, nodes func() int) *Input {
	s := newPodIPFilter()
	return &Input{enforcer: e, ipFilter: s, barrier: newLabelBarrier(log, e, s, sources, nodes), announcements: newAnnouncementQueue(e)}
}

// OrderAfterEgressGateways makes pod starts, the agent's startup and label changes that deselect a pod wait for the
// watch of EgressGateways. Call it before Run.
func (in *Input) OrderAfterEgressGateways(watch ClusterPolicySource) {
	in.barrier.egressGateways = watch
}

// Run applies deferred label changes as the watches catch up, until ctx is done.
func (in *Input) Run(ctx context.Context) error { return in.barrier.run(ctx) }

// CompleteStartup lets the enforcer start writing once it has received everything that the API server had at the time
// of the call. Call it once, after the watches have delivered their initial lists.
func (in *Input) CompleteStartup(ctx context.Context) error { return in.barrier.completeStartup(ctx) }

// Pods queues a change of pods, and returns immediately.
func (in *Input) Pods(c identity.PodChange) {
	if node, known := in.node.Load().(string); known {
		for _, p := range c.Put {
			if p.Node == node {
				in.queueLabelCheck(p)
			}
		}
	}
	in.enforcer.put(coalescingKey(c, identity.Pod.Key), func(r *compile.Compiler) { in.barrier.applyPods(c, r) })
}

// queueLabelCheck denies a local pod a closing period under labels that it no longer has. The check has its own key,
// because the pod's deletion or its successor replaces a queued change of its labels.
func (in *Input) queueLabelCheck(p identity.Pod) {
	in.enforcer.put(identity.PodRef{Pod: p.Key(), UID: p.UID}, func(r *compile.Compiler) {
		if before, known := r.KnownPod(p.Key()); known && before.UID == p.UID && !r.SameLabels(p) {
			r.MarkLabelsOutdated(p.Key())
		}
	})
}

// Namespaces queues a change of namespaces, and returns immediately.
func (in *Input) Namespaces(c identity.NamespaceChange) {
	in.invalidModes.update(c)
	in.enforcer.put(coalescingKey(c, func(n identity.Namespace) string { return n.Name }), func(r *compile.Compiler) { in.barrier.applyNamespaces(c, r) })
}

// Policy applies a changed policy. It must be called on the goroutine that owns the compiler.
func (in *Input) Policy(p policy.Policy, r *compile.Compiler) { in.barrier.applyPolicy(p, r) }

// PolicyDeleted is like Policy for a deletion.
func (in *Input) PolicyDeleted(n policy.Name, r *compile.Compiler) { in.barrier.deletePolicy(n, r) }

// allObjectsKey is the coalescing key of a change that replaces all objects of the type T.
type allObjectsKey[T any] struct{}

// coalescingKey returns the queue key of a change. A change replaces any queued change with the same key, which is the
// key of the changed object, or allObjectsKey for a full list.
func coalescingKey[T any, K comparable](c identity.Change[T, K], key func(T) K) any {
	switch {
	case c.All:
		return allObjectsKey[T]{}
	case len(c.Delete) > 0:
		return c.Delete[0]
	}
	return key(c.Put[0])
}

// Network queues an update of the cluster's nodes and pod CIDRs. After a pod CIDR is removed from its Node, or the Node
// is deleted, the ruleset keeps treating the CIDR as part of the cluster for an hour. The callback fits reports whether
// a removed CIDR may be kept in this way. If n.PodRanges is nil, the previous ranges stay, even those of the previous
// agent.
func (in *Input) Network(n compile.Network, fits func(netip.Prefix) bool) {
	in.node.Store(n.Node)
	// This uses the same queue as policy changes, so a policy that is queued later never sees older Node labels.
	in.enforcer.put(allObjectsKey[policy.Node]{}, func(r *compile.Compiler) {
		if in.isValidCIDR == nil {
			in.releasedCIDRs.inherit(n.UnassignedCIDRs(in.enforcer.startupRuleset), time.Now())
			in.network.PodRanges = compile.GuardedPodRanges(in.enforcer.startupRuleset)
		}
		if n.PodRanges == nil {
			n.PodRanges = in.network.PodRanges
		}
		in.network, in.isValidCIDR = n, fits
		in.barrier.setNode(n.Node)
		in.setNetwork(r)
		in.ipFilter.setNodes(n.Nodes, r)
	})
}

// setNetwork gives the compiler the latest network, plus the retained pod CIDRs of deleted Nodes. It schedules itself
// to run again when the next retained CIDR expires.
func (in *Input) setNetwork(r *compile.Compiler) {
	r.SetNetwork(in.releasedCIDRs.update(in.network, time.Now(), in.isValidCIDR))
	if in.cidrExpiryTimer != nil {
		in.cidrExpiryTimer.Stop()
	}
	if at, ok := in.releasedCIDRs.nextExpiry(); ok {
		in.cidrExpiryTimer = time.AfterFunc(time.Until(at), func() { in.enforcer.put(allObjectsKey[releasedCIDR]{}, in.setNetwork) })
	}
}

// WaitWritten returns once everything queued earlier is in the kernel. Before the watches have synced it returns
// immediately, because nothing is written until then.
func (in *Input) WaitWritten(ctx context.Context) error {
	if !in.enforcer.HasSynced() {
		return nil
	}
	return in.enforcer.Await(ctx, func(*compile.Compiler) {}, func(*compile.Compiler) bool { return true })
}

// WaitApplied is like WaitWritten, but also waits for the first write, and for the label changes that were deferred
// earlier.
func (in *Input) WaitApplied(ctx context.Context) error {
	var passed func() bool
	return in.enforcer.Await(ctx, func(*compile.Compiler) { passed = in.barrier.checkpoint() }, func(*compile.Compiler) bool { return passed() })
}

// HasDeferredLabels reports whether a label change of a pod or of its namespace is deferred.
func (in *Input) HasDeferredLabels(pod identity.PodKey) bool { return in.barrier.hasDeferred(pod) }

// Announcement queues another node's announcement of pod IPs, and returns immediately.
func (in *Input) Announcement(h identity.Announcement) { in.announcements.add(h) }

// Problems reports untrusted pod IPs, label changes that wait long for the API server, and invalid policy modes.
func (in *Input) Problems() []agentapi.Problem {
	return slices.Concat(in.ipFilter.Problems(), in.barrier.Problems(), in.invalidModes.Problems())
}

// WithheldIPs returns the IPs that pods' statuses list, and that the compiler may lack: those of deferred pods, and
// those of pods whose Node is missing.
func (in *Input) WithheldIPs() []netip.Addr {
	return slices.Concat(in.barrier.deferredIPs(), in.ipFilter.unverifiedIPs())
}
