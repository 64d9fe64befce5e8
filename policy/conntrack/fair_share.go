package conntrack

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// Usage thresholds, in percent of the conntrack table's capacity.
const (
	// HighWater is the usage above which the table is scanned for pods that exceed their share.
	HighWater = 80
	// LowWater is the target usage after eviction.
	LowWater = 70
	// AgainWater replaces HighWater as the scan threshold while any pod is limited.
	AgainWater = 75
	// CalmWater is the usage below which all rate limits are removed.
	CalmWater = 60
)

const (
	// minShareDivisor guarantees every pod at least 1/256 of the table. The guarantees fit in the table because a node
	// runs fewer than 256 pods.
	minShareDivisor = 256
	// rateLimitDivisor sets the total rate limit: all limited pods together may open capacity/512 new connections per
	// second.
	rateLimitDivisor = 512
	// MostEnds is the maximum number of entries evicted after one scan.
	MostEnds = 1 << 15
	// maxHolders limits the number of owners that a Census counts individually.
	maxHolders = 1 << 16
)

// Minimum intervals between scans of the table. Scans are spaced out because their CPU cost grows with the table's
// size. idleScanInterval applies if the last scan evicted nothing.
const (
	scanInterval     = 3 * time.Second
	idleScanInterval = 30 * time.Second
	// repeatExcessWindow defines a repeat offender. A pod that exceeds its share again within this time after an
	// eviction is rate-limited, even if the excess consists only of closing connections.
	repeatExcessWindow = 10 * time.Second
)

// Census counts the entries of a conntrack table by owner (Holder), which is a pod IP and its role as client or server.
type Census struct {
	addresses Addresses
	total     int
	counts    map[Holder]entryCounts
	// longest remaining timeout seen in each class, used as an estimate of the class's full timeout
	maxTimeout map[Class]time.Duration
}

// entryCounts is the number of an owner's entries, and how many of them are closing or unanswered.
type entryCounts struct{ total, expendable int }

// NewCensus returns an empty Census that attributes connections using a.
func NewCensus(a Addresses) *Census {
	return &Census{addresses: a, counts: map[Holder]entryCounts{}, maxTimeout: map[Class]time.Duration{}}
}

// Count adds x to the total and to its owner's count.
func (c *Census) Count(x Connection) {
	c.total++
	if !x.Offloaded {
		c.maxTimeout[x.Class] = max(c.maxTimeout[x.Class], x.Rest)
	}
	h, ok := c.addresses.Holder(x)
	if !ok {
		return
	}
	n, known := c.counts[h]
	if !known && len(c.counts) == maxHolders {
		return
	}
	if n.total++; x.isExpendable() {
		n.expendable++
	}
	c.counts[h] = n
}

// Excess describes an owner that is rate-limited for exceeding its share.
type Excess struct {
	Holder
	Held  int // number of entries that the owner had at the last scan
	Share int // number of entries that the owner may keep
}

// Judgement is the result of a scan: the owners to rate-limit (Limited), and the number of entries to evict for each
// owner (End).
type Judgement struct {
	Limited []Excess // sorted by number of entries, largest first
	End     map[Holder]int
}

// Judge decides which owners to rate-limit and how many entries to evict from a table of the given capacity.
//
// If an owner exceeds its share only because of closing or unanswered connections, the excess entries are evicted, but
// the owner is rate-limited only if it exceeds its share again soon. A busy server normally has many closing entries
// and does not need them. A limited owner stays limited until it has less than half its share, because it would
// otherwise fill the table again.
func (c *Census) Judge(capacity int, w Watch, now time.Time) Judgement {
	share := max(c.fairShare(capacity*LowWater/100), capacity/minShareDivisor, 1)
	j := Judgement{End: map[Holder]int{}}
	for h, n := range c.counts {
		if n.total <= share {
			continue
		}
		j.End[h] = n.total - share
		if n.total-n.expendable > share || w.isRepeatOffender(h, now) {
			j.Limited = append(j.Limited, Excess{h, n.total, share})
		}
	}
	for _, was := range w.Limited {
		held := c.counts[was.Holder].total
		if was.Share = min(was.Share, share); held <= share && 2*held >= was.Share {
			j.Limited = append(j.Limited, Excess{was.Holder, held, was.Share})
		}
	}
	slices.SortFunc(j.Limited, func(a, b Excess) int {
		return cmp.Or(b.Held-a.Held, a.Address.Compare(b.Address), cmp.Compare(a.Side, b.Side))
	})
	j.capEvictions()
	return j
}

// capEvictions scales down the evictions of all owners proportionally, so that their sum is at most MostEnds.
func (j *Judgement) capEvictions() {
	sum := 0
	for _, n := range j.End {
		sum += n
	}
	if sum <= MostEnds {
		return
	}
	for h, n := range j.End {
		j.End[h] = n * MostEnds / sum
	}
	maps.DeleteFunc(j.End, func(_ Holder, n int) bool { return n == 0 })
}

// fairShare returns the largest per-owner cap with which all entries fit within target (max-min fairness). If they fit
// without a cap, it returns the largest owner's count.
func (c *Census) fairShare(target int) int {
	var counts []int
	sum := 0
	for _, n := range c.counts {
		counts = append(counts, n.total)
		sum += n.total
	}
	slices.Sort(counts)
	// Subtract the entries that belong to no pod from the target, but leave the pods at least half of it, so that the
	// node's own connections cannot crowd out its pods.
	target = max(target-(c.total-sum), target/2)
	for i, n := range counts {
		rest := len(counts) - i
		if n*rest >= target {
			return target / rest
		}
		target -= n
	}
	return slices.Max(append(counts, 0))
}

// PerSecond returns the rate of new connections allowed to each limited owner, given the number of limited owners.
func PerSecond(capacity, limited int) int { return max(capacity/rateLimitDivisor/max(limited, 1), 1) }

// Step is the action that the limiter should take next.
type Step uint8

// The limiter's actions. Rest means that there is nothing to do.
const (
	Rest    Step = iota
	Look         // scan the table and call Census.Judge
	Release      // remove all rate limits
)

// Watch is the limiter's state between steps: the limited owners and the result of the last scan.
type Watch struct {
	Limited  []Excess
	lastScan time.Time
	evicted  map[Holder]int // entries evicted per owner after the last scan
}

// Due returns the action to take at now, when the table has count entries.
func (w Watch) Due(count, capacity int, now time.Time) Step {
	used, limiting := count*100, len(w.Limited) > 0
	switch {
	case capacity <= 0:
		return Rest
	case limiting && used < CalmWater*capacity:
		return Release
	case used > HighWater*capacity || limiting && used > AgainWater*capacity:
		return w.scanIfDue(now)
	}
	return Rest
}

func (w Watch) scanIfDue(now time.Time) Step {
	interval := scanInterval
	if len(w.evicted) == 0 {
		interval = idleScanInterval
	}
	if now.Sub(w.lastScan) < interval {
		return Rest
	}
	return Look
}

// Looked returns the new limiter state after a table scan at time now that produced j.
func (w Watch) Looked(j Judgement, now time.Time) Watch {
	return Watch{Limited: j.Limited, lastScan: now, evicted: j.End}
}

// Without returns a copy of the state without the given pod IPs, so that a new pod that reuses one of the IPs does not
// inherit a rate limit.
func (w Watch) Without(deletedIPs []netip.Addr) Watch {
	w.Limited = slices.DeleteFunc(slices.Clone(w.Limited), func(x Excess) bool { return slices.Contains(deletedIPs, x.Address) })
	w.evicted = maps.Clone(w.evicted)
	maps.DeleteFunc(w.evicted, func(h Holder, _ int) bool { return slices.Contains(deletedIPs, h.Address) })
	return w
}

// isRepeatOffender reports whether h is already limited, or had entries evicted within repeatExcessWindow.
func (w Watch) isRepeatOffender(h Holder, now time.Time) bool {
	_, evicted := w.evicted[h]
	limited := slices.ContainsFunc(w.Limited, func(x Excess) bool { return x.Holder == h })
	return limited || evicted && now.Sub(w.lastScan) <= repeatExcessWindow
}

// Released returns the state with all rate limits removed.
func (w Watch) Released() Watch {
	w.Limited = nil
	return w
}
