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
	// ScanThreshold is the usage above which the table is scanned for pods that exceed their share.
	ScanThreshold = 80
	// TargetUsage is the target usage after eviction.
	TargetUsage = 70
	// RescanThreshold replaces ScanThreshold as the scan threshold while any pod is limited.
	RescanThreshold = 75
	// ReleaseThreshold is the usage below which all rate limits are removed.
	ReleaseThreshold = 60
)

const (
	// minShareDivisor guarantees every pod at least 1/256 of the table. The guarantees fit in the table because a node
	// runs fewer than 256 pods.
	minShareDivisor = 256
	// rateLimitDivisor sets the total rate limit: all limited pods together may open capacity/512 new connections per
	// second.
	rateLimitDivisor = 512
	// MaxEvictions is the maximum number of entries evicted after one scan.
	MaxEvictions = 1 << 15
	// maxOwners limits the number of owners that an EntryCounter counts individually.
	maxOwners = 1 << 16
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

// EntryCounter counts the entries of a conntrack table by Owner, which is a pod IP and its role as client or server.
type EntryCounter struct {
	addresses IPClassifier
	total     int
	counts    map[Owner]entryCounts
	// longest remaining timeout seen in each class, used as an estimate of the class's full timeout
	maxTimeout map[TimeoutClass]time.Duration
}

// entryCounts is the number of an owner's entries, and how many of them are closing or unanswered.
type entryCounts struct{ total, expendable int }

// NewEntryCounter returns an empty EntryCounter that attributes connections using a.
func NewEntryCounter(a IPClassifier) *EntryCounter {
	return &EntryCounter{addresses: a, counts: map[Owner]entryCounts{}, maxTimeout: map[TimeoutClass]time.Duration{}}
}

// Count adds x to the total and to its owner's count.
func (c *EntryCounter) Count(x Connection) {
	c.total++
	if !x.Offloaded {
		c.maxTimeout[x.Class] = max(c.maxTimeout[x.Class], x.Timeout)
	}
	h, ok := c.addresses.ownerOf(x)
	if !ok {
		return
	}
	n, known := c.counts[h]
	if !known && len(c.counts) == maxOwners {
		return
	}
	if n.total++; x.isExpendable() {
		n.expendable++
	}
	c.counts[h] = n
}

// LimitedOwner describes an owner that is rate-limited for exceeding its share.
type LimitedOwner struct {
	Owner
	Entries int // number of entries that the owner had at the last scan
	Share   int // number of entries that the owner may keep
}

// ScanResult is the result of a scan: the owners to rate-limit (LimitedOwners), and the number of entries to evict for
// each owner (Evictions).
type ScanResult struct {
	LimitedOwners []LimitedOwner // sorted by number of entries, largest first
	Evictions     map[Owner]int
}

// Evaluate decides which owners to rate-limit and how many entries to evict from a table of the given capacity.
//
// If an owner exceeds its share only because of closing or unanswered connections, the excess entries are evicted, but
// the owner is rate-limited only if it exceeds its share again soon. A busy server normally has many closing entries
// and does not need them. A limited owner stays limited until it has less than half its share, because it would
// otherwise fill the table again.
func (c *EntryCounter) Evaluate(capacity int, w LimiterState, now time.Time) ScanResult {
	share := max(c.fairShare(capacity*TargetUsage/100), capacity/minShareDivisor, 1)
	result := ScanResult{Evictions: map[Owner]int{}}
	for h, n := range c.counts {
		if n.total <= share {
			continue
		}
		result.Evictions[h] = n.total - share
		if n.total-n.expendable > share || w.isRepeatOffender(h, now) {
			result.LimitedOwners = append(result.LimitedOwners, LimitedOwner{h, n.total, share})
		}
	}
	for _, was := range w.LimitedOwners {
		entries := c.counts[was.Owner].total
		if was.Share = min(was.Share, share); entries <= share && 2*entries >= was.Share {
			result.LimitedOwners = append(result.LimitedOwners, LimitedOwner{was.Owner, entries, was.Share})
		}
	}
	slices.SortFunc(result.LimitedOwners, func(a, b LimitedOwner) int {
		return cmp.Or(b.Entries-a.Entries, a.Address.Compare(b.Address), cmp.Compare(a.Side, b.Side))
	})
	result.capEvictions()
	return result
}

// capEvictions scales down the evictions of all owners proportionally, so that their sum is at most MaxEvictions.
func (result *ScanResult) capEvictions() {
	sum := 0
	for _, n := range result.Evictions {
		sum += n
	}
	if sum <= MaxEvictions {
		return
	}
	for h, n := range result.Evictions {
		result.Evictions[h] = n * MaxEvictions / sum
	}
	maps.DeleteFunc(result.Evictions, func(_ Owner, n int) bool { return n == 0 })
}

// fairShare returns the largest per-owner cap with which all entries fit within target (max-min fairness). If they fit
// without a cap, it returns the largest owner's count.
func (c *EntryCounter) fairShare(target int) int {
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

// RatePerOwner returns the rate of new connections allowed to each limited owner, given the number of limited owners.
func RatePerOwner(capacity, limited int) int {
	return max(capacity/rateLimitDivisor/max(limited, 1), 1)
}

// Action is the action that the limiter should take next.
type Action uint8

// The limiter's actions. ActionNone means that there is nothing to do.
const (
	ActionNone    Action = iota
	ActionScan           // scan the table and call EntryCounter.Evaluate
	ActionRelease        // remove all rate limits
)

// LimiterState is the limiter's state between steps: the limited owners and the result of the last scan.
type LimiterState struct {
	LimitedOwners []LimitedOwner
	lastScan      time.Time
	evicted       map[Owner]int // entries evicted per owner after the last scan
}

// NextAction returns the action to take at now, when the table has count entries.
func (w LimiterState) NextAction(count, capacity int, now time.Time) Action {
	used, limiting := count*100, len(w.LimitedOwners) > 0
	switch {
	case capacity <= 0:
		return ActionNone
	case limiting && used < ReleaseThreshold*capacity:
		return ActionRelease
	case used > ScanThreshold*capacity || limiting && used > RescanThreshold*capacity:
		return w.scanIfDue(now)
	}
	return ActionNone
}

func (w LimiterState) scanIfDue(now time.Time) Action {
	interval := scanInterval
	if len(w.evicted) == 0 {
		interval = idleScanInterval
	}
	if now.Sub(w.lastScan) < interval {
		return ActionNone
	}
	return ActionScan
}

// AfterScan returns the new limiter state after a table scan at time now with the given result.
func (w LimiterState) AfterScan(result ScanResult, now time.Time) LimiterState {
	return LimiterState{LimitedOwners: result.LimitedOwners, lastScan: now, evicted: result.Evictions}
}

// WithoutIPs returns a copy of the state without the given pod IPs, so that a new pod that reuses one of the IPs does
// not inherit a rate limit.
func (w LimiterState) WithoutIPs(deletedIPs []netip.Addr) LimiterState {
	w.LimitedOwners = slices.DeleteFunc(slices.Clone(w.LimitedOwners), func(x LimitedOwner) bool { return slices.Contains(deletedIPs, x.Address) })
	w.evicted = maps.Clone(w.evicted)
	maps.DeleteFunc(w.evicted, func(h Owner, _ int) bool { return slices.Contains(deletedIPs, h.Address) })
	return w
}

// isRepeatOffender reports whether h is already limited, or had entries evicted within repeatExcessWindow.
func (w LimiterState) isRepeatOffender(h Owner, now time.Time) bool {
	_, evicted := w.evicted[h]
	limited := slices.ContainsFunc(w.LimitedOwners, func(x LimitedOwner) bool { return x.Owner == h })
	return limited || evicted && now.Sub(w.lastScan) <= repeatExcessWindow
}

// WithoutLimits returns the state with all rate limits removed.
func (w LimiterState) WithoutLimits() LimiterState {
	w.LimitedOwners = nil
	return w
}
