package fqdn

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// The kernel records a domain's open connections in a set of limited size, which all namespaces share if the domain is
// in a ClusterNetworkPolicy. The kernel adds only IPs that a pod has learned, so its size needs no polling. The tracker
// reads the set after every trimInterval new IPs, and trims each namespace to maxOpenPerNamespace elements. One
// namespace can then have at most maxOpenPerNamespace + maxEntriesPerNamespace + trimInterval, well below
// ruleset.DynamicSetSize.
const (
	maxOpenPerNamespace = 16384
	trimInterval        = 8192
	// maintenanceBatch is the number of elements that are deleted or renewed at a time. DNS responses wait during each
	// batch.
	maintenanceBatch = 1024
)

// countNewIP records that the kernel may add an element for e to a set of open connections. t.mu must be held.
func (t *Tracker) countNewIP(e ruleset.ElementChange) {
	if !compile.IsSharedDomainSet(e.Set) {
		return
	}
	set := compile.OpenConnectionElement(e).Set
	if t.newIPsBySet[set]++; t.newIPsBySet[set] == trimInterval {
		t.trimNeeded.Notify()
	}
}

// maintainOpenConnections trims and renews the sets of open connections until ctx is canceled. One goroutine does both,
// so that a renewal cannot bring back trimmed elements.
func (t *Tracker) maintainOpenConnections(ctx context.Context) {
	trimNeeded := t.trimNeeded.Subscribe()
	var firstPods <-chan struct{}
	var renewalDue <-chan time.Time
	if t.conntrack != nil {
		firstPods = t.podAdded.Subscribe()
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-trimNeeded:
			t.trimSharedSets()
		case <-firstPods:
			// The elements aged while no agent ran, so the first renewal cannot wait.
			firstPods, renewalDue = nil, time.After(0)
		case <-renewalDue:
			renewalDue = time.After(renewInterval)
			if err := task.IgnoreCanceled(ctx, t.renewIdleConnections(ctx)); err != nil {
				t.log.Warn("failed to renew the idle connections of domain rules; they end after an hour unless a retry succeeds", "error", err)
			}
		}
	}
}

func (t *Tracker) trimSharedSets() {
	for _, set := range t.takeSetsToTrim() {
		remaining, err := t.sets.RemainingTimeouts(set)
		if err != nil {
			t.log.Error("failed to count the open connections of a domain", "error", err)
		}
		for batch := range slices.Chunk(t.excessConnections(remaining), maintenanceBatch) {
			t.mu.Lock()
			t.removeFromKernel(batch)
			t.mu.Unlock()
		}
	}
}

func (t *Tracker) takeSetsToTrim() (sets []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for set, n := range t.newIPsBySet {
		if n >= trimInterval {
			sets = append(sets, set)
			delete(t.newIPsBySet, set)
		}
	}
	return sets
}

// excessConnections returns the elements of pods that no longer have domain rules, and the longest idle elements of
// each namespace that has more than maxOpenPerNamespace. A renewal counts as activity.
func (t *Tracker) excessConnections(remaining map[ruleset.ElementChange]time.Duration) (excess []ruleset.ElementChange) {
	t.mu.Lock()
	pods := maps.Clone(t.monitoredPods)
	t.mu.Unlock()
	byNamespace := map[string][]ruleset.ElementChange{}
	for e := range remaining {
		if pod, monitored := pods[pairOf(e).pod]; monitored {
			byNamespace[pod.Namespace] = append(byNamespace[pod.Namespace], e)
		} else {
			excess = append(excess, e)
		}
	}
	for namespace, all := range byNamespace {
		if len(all) > maxOpenPerNamespace {
			slices.SortFunc(all, func(a, b ruleset.ElementChange) int { return cmp.Compare(remaining[b], remaining[a]) })
			excess = append(excess, all[maxOpenPerNamespace:]...)
			t.log.Warn("namespace has open connections to too many IPs of one domain; the longest idle end with their DNS records",
				"namespace", namespace, "set", all[0].Set, "addresses", len(all))
		}
	}
	return excess
}
