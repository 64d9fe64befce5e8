package recorder

import (
	"hash/maphash"
	"time"
	"unique"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/history"
)

// placements tracks which nodes run, or recently ran, the pods of each namespace. It is compact, because every agent
// holds it for the whole cluster.
type placements struct {
	active      map[string]bool // the namespaces that exist and are not terminating
	byNamespace map[string]map[unique.Handle[string]]placement
	pods        map[uint64]podLocation // by hash of the pod's namespace and name
	seed        maphash.Seed
	prunedUntil uint32 // the latest end of a pruned placement
}

type podLocation struct{ namespace, node unique.Handle[string] }

// placement is the period in which a node had pods of a namespace, in Unix seconds. until is valid if pods is 0.
type placement struct {
	pods        int32
	from, until uint32
}

// period returns the start and the end of the placement, which is now if it continues.
func (p placement) period(now time.Time) (from, until time.Time) {
	if p.pods > 0 {
		return time.Unix(int64(p.from), 0), now
	}
	return time.Unix(int64(p.from), 0), time.Unix(int64(p.until), 0)
}

func newPlacements() placements {
	return placements{
		active: map[string]bool{}, byNamespace: map[string]map[unique.Handle[string]]placement{}, pods: map[uint64]podLocation{}, seed: maphash.MakeSeed(),
	}
}

// PodsChanged receives the events of the cluster-wide pod watch.
func (r *Recorder) PodsChanged(c identity.PodChange) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, p := r.Now(), &r.placements
	if c.All {
		for key := range p.pods {
			p.remove(key, now)
		}
	}
	for _, key := range c.Delete {
		p.remove(maphash.Comparable(p.seed, key), now)
	}
	for _, pod := range c.Put {
		key := maphash.Comparable(p.seed, pod.Key())
		p.remove(key, now)
		if pod.Node == "" {
			continue
		}
		from := now
		if c.All && pod.Created.Before(now) {
			from = pod.Created
		}
		if len(p.byNamespace[pod.Namespace]) == 0 {
			delete(r.coordinator.checks, pod.Namespace) // the namespace may need an object now
		}
		p.add(key, podLocation{unique.Make(pod.Namespace), unique.Make(pod.Node)}, from)
		if pod.Node == r.Node && r.started.IsZero() && len(pod.Addresses) > 0 {
			n := r.namespace(pod.Namespace)
			n.unrecordedSince = history.Earlier(n.unrecordedSince, pod.Created)
		}
	}
}

// NamespacesChanged receives the events of the namespace watch.
func (r *Recorder) NamespacesChanged(c identity.NamespaceChange) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c.All {
		clear(r.placements.active)
	}
	drop := func(name string) {
		delete(r.placements.active, name)
		delete(r.coordinator.checks, name)
		r.dropNamespace(name)
	}
	for _, name := range c.Delete {
		drop(name)
		delete(r.placements.byNamespace, name)
	}
	for _, n := range c.Put {
		if r.placements.active[n.Name] = true; n.Terminating {
			drop(n.Name)
		}
	}
}

// isDeleted reports whether a namespace is gone or terminating. The caller must not hold r.mu.
func (r *Recorder) isDeleted(namespace string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !r.placements.active[namespace]
}

func (p *placements) add(key uint64, at podLocation, from time.Time) {
	name := at.namespace.Value()
	if p.byNamespace[name] == nil {
		p.byNamespace[name] = map[unique.Handle[string]]placement{}
	}
	current, exists := p.byNamespace[name][at.node]
	if seconds := uint32(max(from.Unix(), 0)); !exists || seconds < current.from {
		current.from = seconds
	}
	current.pods++
	p.pods[key], p.byNamespace[name][at.node] = at, current
}

func (p *placements) remove(key uint64, now time.Time) {
	at, exists := p.pods[key]
	if !exists {
		return
	}
	delete(p.pods, key)
	if current, exists := p.byNamespace[at.namespace.Value()][at.node]; exists {
		current.pods, current.until = max(current.pods-1, 0), uint32(now.Unix())+1
		p.byNamespace[at.namespace.Value()][at.node] = current
	}
}

// prune forgets the placements that ended before the given time.
func (p *placements) prune(before time.Time) {
	for name, nodes := range p.byNamespace {
		for node, at := range nodes {
			if at.pods == 0 && int64(at.until) < before.Unix() {
				p.prunedUntil = max(p.prunedUntil, at.until)
				delete(nodes, node)
			}
		}
		if len(nodes) == 0 {
			delete(p.byNamespace, name)
		}
	}
}

// on returns the namespaces that have had pods on a node since the given time.
func (p *placements) on(node string, since time.Time) (namespaces []string) {
	handle := unique.Make(node)
	for name, nodes := range p.byNamespace {
		if at, exists := nodes[handle]; exists && p.active[name] && (at.pods > 0 || int64(at.until) >= since.Unix()) {
			namespaces = append(namespaces, name)
		}
	}
	return namespaces
}
