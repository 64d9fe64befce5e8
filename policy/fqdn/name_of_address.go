package fqdn

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/dns"
)

const (
	// maxNamesPerPod limits the number of IP-to-name mappings stored for one pod. When the limit is reached, the map is
	// cleared and refills from later DNS responses.
	maxNamesPerPod = 128
	// maxNameLength is the maximum length of a domain name.
	maxNameLength = 253
)

// nameByAddr maps an IP to the domain name that a pod most recently resolved to that IP. The mapping only reflects what
// the DNS server returned, and does not prove who owns the IP.
type nameByAddr map[netip.Addr]string

// record stores the queried name for each IP in a response. The records list the queried name before its CNAME targets,
// so record iterates backward to make the queried name win.
func (a nameByAddr) record(records []dns.Telling) {
	for _, one := range slices.Backward(records) {
		if _, known := a[one.Address]; !known && len(a) >= maxNamesPerPod {
			clear(a)
		}
		if name := string(one.Name); isPlainHostname(name) {
			a[one.Address] = name
		}
	}
}

// isPlainHostname reports whether name is valid in a rule and safe to print to a terminal.
func isPlainHostname(name string) bool {
	invalid := func(r rune) bool { return !('a' <= r && r <= 'z' || '0' <= r && r <= '9' || r == '-' || r == '.') }
	return name != "" && len(name) <= maxNameLength && strings.Contains(name, ".") && !strings.ContainsFunc(name, invalid)
}

// NameOf returns the domain name that a local pod most recently resolved to address. It returns "" if there is none, or
// if the pod's DNS responses are not inspected.
func (t *Tracker) NameOf(pod, address netip.Addr) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	listener, listens := t.monitoredPods[pod]
	if cache := t.podCaches[listener.Interface]; listens && cache != nil {
		return cache.queriedNames[address]
	}
	return ""
}

// AnswerExpired reports whether, at the given time, domain rules had stopped allowing new connections from a local pod
// to an IP that it had resolved a name to. It returns false if the answer is no longer stored.
func (t *Tracker) AnswerExpired(pod netip.Addr, name string, address netip.Addr, at time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	listener, listens := t.monitoredPods[pod]
	if cache := t.podCaches[listener.Interface]; listens && cache != nil {
		expiry, known := cache.recentAnswers[resolvedName{policy.Domain(name), address}]
		return known && at.After(expiry)
	}
	return false
}
