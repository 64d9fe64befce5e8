package enforce

import (
	"fmt"
	"log/slog"
	"sync"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/task"
)

// labelBarrier keeps label changes from overtaking policy changes that were made before them. Each kind of object has
// its own watch, and one can be ahead of another. A pod could then lose the policy of its old labels before the policy
// of its new ones has arrived, or a peer could be allowed by an outdated policy.
//
// A change that could widen access under the known policies is therefore deferred until the policy watches have
// delivered everything that the API server had when the change arrived. All other changes are applied immediately.
type order struct {
	log      *slog.Logger
	enforcer *Enforcer
	screen   *screen
	sources  Sources
	nodes    func() int  // number of nodes in the cluster, for rate limiting
	came     task.Signal // signaled when a change is deferred

	mu    sync.Mutex
	on    bool
	held  map[labelled]heldChange // deferred changes whose queries have not started
	asked map[labelled]heldChange // deferred changes whose queries are running
	doubt string
}

// objectKey identifies a pod or, if its name is empty, a namespace.
type labelled = identity.PodKey

// policyModeKeyName is the name in the objectKey under which a namespace's policies wait for its mode (enforce or
// audit). It is not a valid pod name.
const modeOfPolicies = "mode of policies"

// deferredChange is the new state of a pod or a namespace. Exactly one of the two is set, except under
// policyModeKeyName, where neither is.
type heldChange struct {
	pod       *identity.Pod
	namespace *identity.Namespace
	stake     compile.Stake
}

func newOrder(log *slog.Logger, e *Enforcer, s *screen, sources Sources, nodes func() int) *order {
	return &order{
		log: log, enforcer: e, screen: s, sources: sources, nodes: nodes,
		held: map[labelled]heldChange{}, asked: map[labelled]heldChange{},
	}
}

// enable starts deferring changes. Until the input is complete nothing is written, so no change needs to wait.
func (o *order) begin() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.on = true
}

// hasDeferred reports whether a change of a pod or of its namespace is deferred.
func (o *order) holds(pod identity.PodKey) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, k := range []labelled{pod, {Namespace: pod.Namespace}} {
		if _, held := o.held[k]; held {
			return true
		}
		if _, asked := o.asked[k]; asked {
			return true
		}
	}
	return false
}

// applyPolicy applies a changed policy. If only its Namespace's audit mode would stop its enforcement, that effect is
// deferred until the Namespace watch has caught up, because that watch may lag behind the policy watch.
func (o *order) policy(p policy.Policy, r *compile.Compiler) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.on {
		r.PutPolicy(p)
	} else if r.ChangePolicy(p) {
		o.hold(labelled{Namespace: p.Namespace, Name: modeOfPolicies}, heldChange{})
	}
}

// applyPods applies a change of pods, and defers the label and port changes that could widen access. The rest of such a
// pod is applied immediately, so that its IPs stay current and it can terminate.
func (o *order) pods(c identity.PodChange, r *compile.Compiler) {
	o.mu.Lock()
	defer o.mu.Unlock()
	now := identity.PodChange{All: c.All, Delete: c.Delete}
	if c.All {
		there := make(map[labelled]bool, len(c.Put))
		for _, p := range c.Put {
			there[p.Key()] = true
		}
		o.forget(func(k labelled) bool { return k.Name == "" || k.Name == modeOfPolicies || there[k] })
	}
	for _, k := range c.Delete {
		o.drop(k)
	}
	for _, p := range c.Put {
		stake, at := compile.Stake{}, false
		if o.on {
			stake, at = r.PodStake(p)
		}
		if !at {
			o.drop(p.Key())
			now.Put = append(now.Put, p)
			continue
		}
		is := p
		o.hold(p.Key(), heldChange{pod: &is, stake: stake})
		if before, known := r.Known(p.Key()); known && before.UID == p.UID {
			p.Labels, p.Ports = before.Labels, before.Ports
			now.Put = append(now.Put, p)
		} else if known {
			now.Delete = append(now.Delete, p.Key())
		}
	}
	o.screen.take(now, r)
}

// applyNamespaces applies a change of namespaces, and defers the changes that could widen access.
func (o *order) namespaces(c identity.NamespaceChange, r *compile.Compiler) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if c.All {
		there := make(map[string]bool, len(c.Put))
		for _, n := range c.Put {
			there[n.Name] = true
		}
		o.forget(func(k labelled) bool { return k.Name != "" || there[k.Namespace] })
	}
	var now []identity.Namespace
	for _, n := range c.Put {
		k := labelled{Namespace: n.Name}
		stake, at := compile.Stake{}, false
		if o.on {
			stake, at = r.NamespaceStake(n)
		}
		if !at {
			o.drop(k)
			now = append(now, n)
			continue
		}
		o.hold(k, heldChange{namespace: &n, stake: stake})
		if before, known := r.KnownNamespace(n.Name); known {
			if !policy.Audits(n.Mode) {
				before.Mode = n.Mode // leaving audit mode restricts access, so it is not deferred
			}
			now = append(now, before)
		}
	}
	if c.All {
		r.ReplaceNamespaces(now)
		return
	}
	for _, n := range now {
		r.PutNamespace(n)
	}
	for _, name := range c.Delete {
		o.drop(labelled{Namespace: name})
		r.DeleteNamespace(name)
	}
}

func (o *order) hold(k labelled, c heldChange) {
	o.held[k] = c
	o.came.Notify()
}

// discard drops an object's deferred changes, because it was deleted or its latest state need not wait.
func (o *order) drop(k labelled) {
	delete(o.held, k)
	delete(o.asked, k)
}

func (o *order) forget(but func(labelled) bool) {
	for _, all := range []map[labelled]heldChange{o.held, o.asked} {
		for k := range all {
			if !but(k) {
				delete(all, k)
			}
		}
	}
}

// takeQueued moves the queued changes to inFlight and returns them, except those of objects that already have a change
// in flight. A later change waits for the next round instead of replacing the one in flight, so an object that changes
// constantly is not deferred forever.
func (o *order) ask() map[labelled]heldChange {
	o.mu.Lock()
	defer o.mu.Unlock()
	now := map[labelled]heldChange{}
	for k, c := range o.held {
		if _, waits := o.asked[k]; !waits {
			now[k], o.asked[k] = c, c
			delete(o.held, k)
		}
	}
	return now
}

// applyDeferred applies the in-flight changes of the given objects, unless an object has been deleted or replaced
// meanwhile.
func (o *order) release(keys []labelled, r *compile.Compiler) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, k := range keys {
		c, still := o.asked[k]
		if !still {
			continue
		}
		delete(o.asked, k)
		if k.Name == modeOfPolicies {
			r.SettleNamespace(k.Namespace)
		} else if c.namespace != nil {
			n := *c.namespace
			if newer, waits := o.held[k]; waits && !policy.Audits(newer.namespace.Mode) {
				n.Mode = newer.namespace.Mode
			}
			r.PutNamespace(n)
		} else {
			o.releasePod(*c.pod, r)
		}
	}
	if len(o.held) > 0 {
		o.came.Notify()
	}
}

// applyDeferredPod applies a pod's deferred labels and ports, and takes all other fields from its newest version.
func (o *order) releasePod(p identity.Pod, r *compile.Compiler) {
	if c, newer := o.held[p.Key()]; newer {
		if c.pod.UID != p.UID {
			return
		}
		labels, ports := p.Labels, p.Ports
		p = *c.pod
		p.Labels, p.Ports = labels, ports
	}
	o.screen.take(identity.PodChange{Put: []identity.Pod{p}}, r)
	if c, newer := o.held[p.Key()]; newer && r.SameLabels(*c.pod) {
		delete(o.held, p.Key())
	}
}

// Problems reports a problem if the most recent label changes were applied without confirmation that the watches had
// caught up.
func (o *order) Problems() []agentapi.Problem {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.doubt == "" {
		return nil
	}
	return []agentapi.Problem{{
		Code: agentapi.CodePolicyOrderUnconfirmed, Severity: agentapi.SeverityWarning,
		Detail: fmt.Sprintf("label changes were applied after %v without confirmation that earlier policies had arrived: %s", orderLimit, o.doubt),
		Effect: "A relabeled pod may briefly be allowed traffic that a new policy denies.",
		Remedy: "Check the API server's health and this node's connection to it.",
	}}
}
