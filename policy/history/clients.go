package history

import (
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/peercidrs"
)

const (
	day = 24 * time.Hour
	// maxClientDays limits Entry.ClientsByDay. It exceeds Retention, so only a wrong clock or a long outage reaches it.
	maxClientDays = 40
)

// ClientDay holds the external clients that were last seen on one day. Each day's CIDRs are widened separately, so a
// client that keeps connecting does not renew a wider CIDR of an earlier day. A widened CIDR narrows to the remaining
// clients when a day expires. The IPs of other peers, such as a domain, stay as long as their entry.
type ClientDay struct {
	Day   time.Time      `json:"day"` // midnight in UTC
	CIDRs []netip.Prefix `json:"cidrs"`
}

// SameClients reports whether two entries have seen the same external clients on the same days.
func (e Entry) SameClients(other Entry) bool {
	return slices.EqualFunc(e.clientDays(), other.clientDays(), func(a, b ClientDay) bool {
		return a.Day.Equal(b.Day) && slices.Equal(a.CIDRs, b.CIDRs)
	})
}

// WithoutClientsBefore returns e without the external clients whose last day had ended by the time t.
func (e Entry) WithoutClientsBefore(t time.Time) Entry {
	hasEnded := func(d ClientDay) bool { return !d.Day.Add(day).After(t) }
	if slices.ContainsFunc(e.ClientsByDay, hasEnded) {
		e.setClients(slices.DeleteFunc(slices.Clone(e.ClientsByDay), hasEnded))
	}
	return e
}

func (e Entry) hasExternalClients() bool {
	return e.Direction == Ingress && e.Peer.Kind == KindExternal
}

func (e Entry) lastDay() time.Time { return e.LastSeen.UTC().Truncate(day) }

// clientDays returns ClientsByDay. If that is empty, all of the entry's clients belong to a single day.
func (e Entry) clientDays() []ClientDay {
	switch {
	case !e.hasExternalClients():
		return nil
	case len(e.ClientsByDay) > 0:
		return e.ClientsByDay
	}
	return []ClientDay{{e.lastDay(), e.PeerCIDRs}}
}

// setClients sets ClientsByDay, and derives PeerCIDRs from it. LastSeen must be set first.
func (e *Entry) setClients(days []ClientDay) {
	e.ClientsByDay, e.PeerCIDRs = days, nil
	for _, d := range days {
		e.PeerCIDRs = peercidrs.Merge(append(e.PeerCIDRs, d.CIDRs...))
	}
	isImplied := len(days) == 1 && days[0].Day.Equal(e.lastDay())
	if isImplied || len(days) > maxClientDays {
		e.ClientsByDay = nil
	}
}

// mergeClientDays returns one element per day, the latest first, without the CIDRs that a later day contains.
func mergeClientDays(a, b []ClientDay) (merged []ClientDay) {
	all := slices.Concat(a, b)
	slices.SortFunc(all, func(a, b ClientDay) int { return b.Day.Compare(a.Day) })
	wasSeenLater := func(p netip.Prefix) bool {
		return slices.ContainsFunc(merged, func(later ClientDay) bool { return peercidrs.Covers(later.CIDRs, p) })
	}
	var cidrs []netip.Prefix
	for i, d := range all {
		cidrs = append(cidrs, d.CIDRs...)
		if i+1 < len(all) && all[i+1].Day.Equal(d.Day) {
			continue
		}
		if cidrs = slices.DeleteFunc(cidrs, wasSeenLater); len(cidrs) > 0 {
			merged = append(merged, ClientDay{d.Day, peercidrs.Merge(cidrs)})
		}
		cidrs = nil
	}
	return merged
}

func areValidClientDays(days []ClientDay) bool {
	return len(days) <= maxClientDays && !slices.ContainsFunc(days, func(d ClientDay) bool { return !areValidCIDRs(d.CIDRs) })
}
