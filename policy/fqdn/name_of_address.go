package fqdn

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/policy"
)

// maxNameLength is the maximum length of a domain name.
const maxNameLength = 253

// isPlainHostname reports whether name is valid in a rule and safe to print to a terminal.
func isPlainHostname(name string) bool {
	invalid := func(r rune) bool { return !('a' <= r && r <= 'z' || '0' <= r && r <= '9' || r == '-' || r == '.') }
	return name != "" && len(name) <= maxNameLength && strings.Contains(name, ".") && !strings.ContainsFunc(name, invalid)
}

// catchUpTimeout limits CatchUp while pods receive responses faster than the tap inspects them.
const catchUpTimeout = 500 * time.Millisecond

// CatchUp waits until NameOf knows the answers that pods have already received. A response that is not delayed may be
// inspected after the connection that follows it.
func (t *Tracker) CatchUp(ctx context.Context) {
	t.mu.Lock()
	dnsTap, ok := t.dnsTap.(interface{ CatchUp(context.Context) })
	t.mu.Unlock()
	if ok {
		ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
		defer cancel()
		dnsTap.CatchUp(ctx)
	}
}

// NameOf returns the domain name that a local pod most recently resolved to address. It returns "" if there is none, or
// if the pod's DNS responses are not inspected. The name only reflects what the DNS server returned, and does not prove
// who owns the IP.
func (t *Tracker) NameOf(pod, address netip.Addr) string {
	name, _ := t.NamesOf(pod, address)
	return name
}

// NamesOf is like NameOf, but also returns the other names in the answer's CNAME chain, sorted. A rule for any of them
// allows the IP.
func (t *Tracker) NamesOf(pod, address netip.Addr) (name string, aliases []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	listener, listens := t.monitoredPods[pod]
	cache := t.podCaches[listener.Interface]
	if !listens || cache == nil {
		return "", nil
	}
	var latest time.Time
	for answer, times := range cache.recentAnswers {
		if answer.address == address && times.queriedAt.After(latest) {
			name, latest = string(answer.name), times.queriedAt
		}
	}
	for answer, times := range cache.recentAnswers {
		// An alias that has expired was left out of the latest answer.
		if answer.address == address && name != "" && string(times.aliasOf) == name && times.expiresAt.After(latest) && isPlainHostname(string(answer.name)) {
			aliases = append(aliases, string(answer.name))
		}
	}
	// CoreDNS's autopath answers a query that has a search domain appended with a CNAME to the name that the client
	// meant.
	if i := slices.IndexFunc(aliases, func(alias string) bool { return strings.HasPrefix(name, alias+".") }); i >= 0 {
		name, aliases[i] = aliases[i], name
	}
	slices.Sort(aliases)
	return name, aliases
}

// AnswerExpired reports whether, at the given time, domain rules had stopped allowing new connections from a local pod
// to an IP that it had resolved a name to. It returns false if the answer is no longer stored.
func (t *Tracker) AnswerExpired(pod netip.Addr, name string, address netip.Addr, at time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	listener, listens := t.monitoredPods[pod]
	if cache := t.podCaches[listener.Interface]; listens && cache != nil {
		times, known := cache.recentAnswers[resolvedName{policy.Domain(name), address}]
		// The pod may have renewed the answer while no agent ran. Without a rule, nothing shows whether it did.
		mayBeRenewed := listener.OnlyRecorded && !times.queriedAt.IsZero() && times.queriedAt.Before(cache.restoredAt) &&
			at.Sub(cache.restoredAt) < times.expiresAt.Sub(times.queriedAt)
		return known && at.After(times.expiresAt) && !mayBeRenewed
	}
	return false
}
