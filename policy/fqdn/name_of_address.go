package fqdn

import (
	"net/netip"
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

// NameOf returns the domain name that a local pod most recently resolved to address. It returns "" if there is none, or
// if the pod's DNS responses are not inspected. The name only reflects what the DNS server returned, and does not prove
// who owns the IP.
func (t *Tracker) NameOf(pod, address netip.Addr) (name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	listener, listens := t.monitoredPods[pod]
	if cache := t.podCaches[listener.Interface]; listens && cache != nil {
		var latest time.Time
		for answer, times := range cache.recentAnswers {
			if answer.address == address && times.queriedAt.After(latest) {
				name, latest = string(answer.name), times.queriedAt
			}
		}
	}
	return name
}

// AnswerExpired reports whether, at the given time, domain rules had stopped allowing new connections from a local pod
// to an IP that it had resolved a name to. It returns false if the answer is no longer stored.
func (t *Tracker) AnswerExpired(pod netip.Addr, name string, address netip.Addr, at time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	listener, listens := t.monitoredPods[pod]
	if cache := t.podCaches[listener.Interface]; listens && cache != nil {
		times, known := cache.recentAnswers[resolvedName{policy.Domain(name), address}]
		return known && at.After(times.expiresAt)
	}
	return false
}
