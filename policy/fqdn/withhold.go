package fqdn

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

const (
	// withholdTimeout is how long DNS responses are withheld after the agent has stopped. A restart takes less. After a
	// longer outage, an answer that may be blocked is better than none.
	withholdTimeout = 30 * time.Second
	// rotationMemory is how long after its expiry a replaced IP shows that a name rotates.
	rotationMemory = time.Hour
)

// withholdUntilNextAgent keeps pods from caching an answer whose IPs no agent would allow. Under subdomains-of, it
// covers only names that the pod has resolved before.
func (t *Tracker) withholdUntilNextAgent(dnsTap DNSTap) {
	t.mu.Lock()
	names := map[netip.Addr][]policy.Domain{}
	for address, client := range t.monitoredPods {
		var answers recentAnswers
		if cache := t.podCaches[client.Interface]; cache != nil {
			answers = cache.recentAnswers
		}
		if unsafe := answers.unsafeNames(client, time.Now()); len(unsafe) > 0 {
			names[address] = unsafe
		}
	}
	t.mu.Unlock()
	if len(names) > 0 {
		if err := dnsTap.Withhold(names, withholdTimeout); err != nil {
			t.log.Warn("pods may cache DNS answers that no agent has seen, and whose IPs stay blocked", "error", err)
		}
	}
}

// unsafeNames returns the names that the rules of client allow, and whose next answer probably has IPs that the kernel
// does not allow. That is the case unless the name's IPs are stable, and stay allowed for withholdTimeout.
func (a recentAnswers) unsafeNames(client compile.DNSClient, now time.Time) []policy.Domain {
	type nameInFamily struct {
		name policy.Domain
		is4  bool
	}
	isRuleName, lastQueried := map[policy.Domain]bool{}, map[nameInFamily]time.Time{}
	for _, d := range slices.Concat(client.Domains, client.NamespaceDomains) {
		if !strings.HasPrefix(string(d), "*") {
			isRuleName[d] = true
		}
	}
	for answer, times := range a {
		if len(client.AnswerElements(answer.name, answer.address)) > 0 {
			isRuleName[times.queriedName(answer)] = true
		}
		if key := (nameInFamily{answer.name, answer.address.Is4()}); times.queriedAt.After(lastQueried[key]) {
			lastQueried[key] = times.queriedAt
		}
	}
	staysAllowed, rotates := map[policy.Domain]bool{}, map[policy.Domain]bool{}
	for answer, times := range a {
		switch {
		case times.queriedAt.IsZero():
		case times.queriedAt.Before(lastQueried[nameInFamily{answer.name, answer.address.Is4()}]):
			rotates[answer.name] = rotates[answer.name] || now.Sub(times.expiresAt) < rotationMemory
		case times.expiresAt.Sub(now) > withholdTimeout:
			staysAllowed[answer.name] = true
		}
	}
	maps.DeleteFunc(isRuleName, func(name policy.Domain, _ bool) bool { return staysAllowed[name] && !rotates[name] })
	return slices.Sorted(maps.Keys(isRuleName))
}
