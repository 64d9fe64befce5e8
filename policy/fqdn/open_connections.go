package fqdn

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// The kernel records a domain's open connections in a set of limited size, which all namespaces share if the domain is
// in a ClusterNetworkPolicy. The kernel adds only IPs that a pod has learned, so the set needs no polling. The tracker
// reads the set after every trimInterval new IPs, and trims each namespace to maxOpenPerNamespace elements. One
// namespace can then have at most maxOpenPerNamespace + maxEntriesPerNamespace + trimInterval, well below
// ruleset.LearnedSize.
const (
	maxOpenPerNamespace = 16384
	trimInterval        = 8192
	// trimBatch is the number of elements that are deleted at a time. DNS responses wait during each batch.
	trimBatch = 1024
)

// SetReader is an optional extension of SetWriter. Without it, open connections are not limited per namespace.
type SetReader interface {
	SetWriter
	// Remaining returns the elements of a set with their remaining lifetimes. It may be called concurrently with the
	// SetWriter's methods.
	Remaining(set string) (map[ruleset.ElementChange]time.Duration, error)
}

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

// trimWhenNeeded trims the shared sets of open connections until ctx is canceled.
func (t *Tracker) trimWhenNeeded(ctx context.Context, reader SetReader) {
	for needed := t.trimNeeded.Subscribe(); ; {
		for _, set := range t.takeSetsToTrim() {
			remaining, err := reader.Remaining(set)
			if err != nil {
				t.log.Error("failed to count the open connections of a domain", "error", err)
			}
			for batch := range slices.Chunk(t.excessConnections(remaining), trimBatch) {
				t.mu.Lock()
				t.forget(batch)
				t.mu.Unlock()
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-needed:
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
// each namespace that has more than maxOpenPerNamespace.
func (t *Tracker) excessConnections(remaining map[ruleset.ElementChange]time.Duration) (excess []ruleset.ElementChange) {
	t.mu.Lock()
	pods := maps.Clone(t.monitoredPods)
	t.mu.Unlock()
	byNamespace := map[string][]ruleset.ElementChange{}
	for e := range remaining {
		podIP, _ := netip.AddrFromSlice([]byte(e.Key.Low[:len(e.Key.Low)/2]))
		if pod, monitored := pods[podIP]; monitored {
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
