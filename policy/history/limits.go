package history

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"time"
)

// Limits on one object. Allowed connections may use nine tenths of each, and denials what remains, up to one half.
// MaxBytes applies before compression, and keeps even incompressible labels below etcd's limit of 1.5 MiB.
const (
	MaxEntries = 4000
	MaxBytes   = 1280 << 10
)

// format1Limit returns the limits that apply until a history's allowed connections exceed them.
func format1Limit() usage { return usage{entries: 1000, bytes: 256 << 10} }

const (
	// reservedBytes is the part of MaxBytes that entries cannot use. It has room for the header, and for MaxGaps gaps
	// with node names of the maximum length.
	reservedBytes = MaxGaps*360 + 2048
	// entryOverhead is the size of an entry's JSON without the values of its variable fields, with all flags set.
	entryOverhead = 240
	// deniedByPeerOverhead is the further size of an entry with that flag.
	deniedByPeerOverhead = len(`"deniedByPeer":true,`)
)

// applyLimits removes the entries that do not fit and the namespaces that no entry refers to, and returns the resulting
// gaps.
func (h *History) applyLimits(isDeleted func(namespace string) bool) []Gap {
	order := orderByPriority(h.Entries, isDeleted)
	b := newBudget(h.Namespaces, format1Limit())
	h.Compressed = h.Compressed || slices.ContainsFunc(order, func(i int) bool { return h.Entries[i].Verdict == Allowed && !b.take(h.Entries[i]) })
	if b = newBudget(h.Namespaces, format1Limit()); h.Compressed {
		b.limit = usage{MaxEntries, MaxBytes}
	}
	fits := make([]bool, len(h.Entries))
	var gaps []Gap
	for _, i := range order {
		e := h.Entries[i]
		if fits[i] = b.take(e); !fits[i] {
			gaps = append(gaps, OverflowGap(e))
		}
	}
	// The clients' days get only the space that remains, so that they never evict an entry or change the format.
	for _, i := range order {
		if fits[i] && !b.takeClientDays(h.Entries[i].ClientsByDay) {
			h.Entries[i].ClientsByDay = nil
		}
	}
	var kept []Entry
	for i, e := range h.Entries {
		if fits[i] {
			kept = append(kept, e)
		}
	}
	h.Entries = kept
	maps.DeleteFunc(h.Namespaces, func(name string, _ Namespace) bool { return !b.hasNamespace[name] })
	return gaps
}

// OverflowGap returns the gap that results from not storing e. The gap lasts until the entry's next refresh, because
// agents do not try to store further connections of that kind before then.
func OverflowGap(e Entry) Gap {
	g := Gap{Cause: CauseOverflow, From: e.FirstSeen, Until: e.LastSeen.Truncate(time.Hour).Add(time.Hour + RefreshInterval)}
	if e.Verdict == Denied {
		g.Cause = CauseDenialsLost
	}
	return g
}

// orderByPriority returns the indexes of the entries, starting with the one that is evicted last. Within a rank, older
// entries are preferred, so that a flood of new entries evicts nothing. Of deleted namespaces, the latest entries are
// preferred instead, so that the resulting gap leaves the recent past complete.
func orderByPriority(entries []Entry, isDeleted func(namespace string) bool) []int {
	order, ranks := make([]int, len(entries)), make([]evictionRank, len(entries))
	for i, e := range entries {
		order[i], ranks[i] = i, rankOf(e, isDeleted)
	}
	slices.SortStableFunc(order, func(i, j int) int {
		switch {
		case ranks[i] != ranks[j]:
			return cmp.Compare(ranks[i], ranks[j])
		case ranks[i] == rankDeleted, ranks[i] == rankDeniedAndDeleted:
			return entries[j].LastSeen.Compare(entries[i].LastSeen)
		}
		return entries[i].FirstSeen.Compare(entries[j].FirstSeen)
	})
	return order
}

// evictionRank is higher for entries that are dropped earlier. Denials rank last, because they must never cause a gap
// in the allowed connections. Of the allowed entries, peers in deleted namespaces are dropped first, and those that
// were answered and repeated last.
type evictionRank int

const (
	rankRegularUse evictionRank = iota
	rankSomeUse
	rankAttempt
	rankDeleted // the peer's namespace is deleted
	rankDenied
	rankDeniedAndDeleted
)

func rankOf(e Entry, isDeleted func(namespace string) bool) evictionRank {
	peerIsDeleted := e.Peer.Kind == KindWorkload && isDeleted(e.Peer.Namespace)
	switch {
	case e.Verdict == Denied && peerIsDeleted:
		return rankDeniedAndDeleted
	case e.Verdict == Denied:
		return rankDenied
	case peerIsDeleted:
		return rankDeleted
	case e.Answered && (e.Repeated || e.LongLived):
		return rankRegularUse
	case e.Answered || e.Repeated && !e.Scan:
		return rankSomeUse
	}
	return rankAttempt
}

// budget tracks the space that the entries of one object use. Endpoints and namespaces are stored only once.
type budget struct {
	namespaces                map[string]Namespace
	hasEndpoint, hasNamespace map[string]bool
	limit, total, denied      usage
}

func newBudget(namespaces map[string]Namespace, limit usage) *budget {
	return &budget{namespaces: namespaces, hasEndpoint: map[string]bool{}, hasNamespace: map[string]bool{}, limit: limit}
}

type usage struct{ entries, bytes int }

// fits reports whether one more entry of the given size stays within a percentage of the limits.
func (u usage) fits(size int, limit usage, percent int) bool {
	return u.entries < limit.entries*percent/100 && u.bytes+size <= (limit.bytes-reservedBytes)*percent/100
}

// take reserves the space for e without its ClientsByDay, and reports whether there was enough.
func (b *budget) take(e Entry) bool {
	size := entryOverhead + len(e.Protocol)
	if e.DeniedByPeer {
		size += deniedByPeerOverhead
	}
	for field, value := range map[string]any{
		"peerCIDRs": e.PeerCIDRs, "portNames": e.PortNames, "services": e.Services, "otherDomains": e.OtherDomains, "nodePort": e.NodePort, "viaNode": e.ViaNode,
	} {
		if n := jsonSize(value); n > len("null") {
			size += n + len(field) + len(`"":,`)
		}
	}
	for _, p := range []Endpoint{e.Subject, e.Peer} {
		reference := jsonSize(p.String()) + len("#1000")
		size += reference
		if !b.hasEndpoint[p.Key()] {
			size += reference + jsonSize(p) + len(":,")
		}
		if n, isKnown := b.namespaces[p.Namespace]; isKnown && !b.hasNamespace[p.Namespace] {
			size += jsonSize(p.Namespace) + jsonSize(n) + len(":,")
		}
	}
	switch {
	case e.Verdict != Denied && b.total.fits(size, b.limit, 90):
	case e.Verdict == Denied && b.total.fits(size, b.limit, 100) && b.denied.fits(size, b.limit, 50):
		b.denied = usage{b.denied.entries + 1, b.denied.bytes + size}
	default:
		return false
	}
	b.total = usage{b.total.entries + 1, b.total.bytes + size}
	for _, p := range []Endpoint{e.Subject, e.Peer} {
		b.hasEndpoint[p.Key()], b.hasNamespace[p.Namespace] = true, true
	}
	return true
}

// takeClientDays reserves the space for an entry's ClientsByDay, and reports whether there was enough.
func (b *budget) takeClientDays(days []ClientDay) bool {
	if len(days) == 0 {
		return true
	}
	size := len(`"clientsByDay":,`) + jsonSize(days)
	if b.total.bytes+size > b.limit.bytes-reservedBytes {
		return false
	}
	b.total.bytes += size
	return true
}

func jsonSize(v any) int {
	text, _ := json.Marshal(v) // fails only for a time beyond the year 9999, which Encode then reports
	return len(text)
}
