package history

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/peercidrs"
)

// Limits on the lists within one Entry.
const (
	MaxPeerCIDRs    = peercidrs.MaxCIDRs
	MaxNames        = 4
	MaxOtherDomains = 16
)

// Merge returns the union of two histories of one namespace, without what has expired at the time now, and within the
// limits. It makes room by first evicting the entries whose peer's namespace is deleted. It does not modify its
// arguments.
func Merge(a, b History, now time.Time, isDeleted func(namespace string) bool) History {
	out := History{
		Since:         wholeSeconds(Earlier(a.Since, b.Since)),
		CompleteUntil: wholeSeconds(Later(a.CompleteUntil, b.CompleteUntil)),
		NextCheck:     wholeSeconds(Later(a.NextCheck, b.NextCheck)),
		Namespaces:    mergeNamespaces(a.Namespaces, b.Namespaces),
		Compressed:    a.Compressed || b.Compressed,
	}
	// An entry outlives Retention by the imprecision of LastSeen, so that none expires within the covered period.
	expiry := now.Add(-Retention - RefreshInterval)
	byKey := map[string]Entry{}
	for _, e := range slices.Concat(a.Entries, b.Entries) {
		if e.LastSeen.After(expiry) {
			key := e.Key()
			byKey[key] = e.WithoutClientsBefore(expiry).Merge(byKey[key])
		}
	}
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		out.Entries = append(out.Entries, byKey[key])
	}
	overflow := out.applyLimits(isDeleted)
	out.Gaps = MergeGaps(slices.DeleteFunc(slices.Concat(a.Gaps, b.Gaps, overflow), func(g Gap) bool { return !g.Until.After(expiry) }))
	return out
}

// Merge returns e with the observations of other, which must have the same Key or be zero.
func (e Entry) Merge(other Entry) Entry {
	clients := mergeClientDays(e.clientDays(), other.clientDays()) // before LastSeen changes
	e.PortNames, e.Services = mergeNames(e.PortNames, other.PortNames, MaxNames), mergeNames(e.Services, other.Services, MaxNames)
	e.OtherDomains = mergeNames(e.OtherDomains, other.OtherDomains, MaxOtherDomains)
	if other.NodePort.Compare(e.NodePort) > 0 {
		e.NodePort = other.NodePort
	}
	if other.ViaNode.Compare(e.ViaNode) > 0 {
		e.ViaNode = other.ViaNode
	}
	e.Answered, e.Unanswered = e.Answered || other.Answered, e.Unanswered || other.Unanswered
	e.Repeated, e.LongLived = e.Repeated || other.Repeated, e.LongLived || other.LongLived
	e.FirstSeen, e.LastSeen = wholeSeconds(Earlier(e.FirstSeen, other.FirstSeen)), wholeSeconds(Later(e.LastSeen, other.LastSeen))
	if e.hasExternalClients() {
		e.setClients(clients)
	} else {
		e.PeerCIDRs, e.ClientsByDay = peercidrs.Merge(slices.Concat(e.PeerCIDRs, other.PeerCIDRs)), nil
	}
	return e
}

func mergeNamespaces(a, b map[string]Namespace) map[string]Namespace {
	out := map[string]Namespace{}
	for _, namespaces := range []map[string]Namespace{a, b} {
		for name, n := range namespaces {
			n.ObservedAt = wholeSeconds(n.ObservedAt)
			known, isKnown := out[name]
			if !isKnown || cmp.Or(n.ObservedAt.Compare(known.ObservedAt), cmp.Compare(Endpoint{Labels: n.Labels}.Key(), Endpoint{Labels: known.Labels}.Key())) > 0 {
				out[name] = n
			}
		}
	}
	return out
}

func mergeNames(a, b []string, limit int) []string {
	all := slices.Concat(a, b)
	slices.Sort(all)
	all = slices.Compact(all)
	return all[:min(len(all), limit)]
}
