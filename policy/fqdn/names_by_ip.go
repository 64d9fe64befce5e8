package fqdn

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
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

// CatchUp waits until NamesOf knows the answers that pods have already received. A response that is not delayed may be
// inspected after the connection that follows it.
func (t *Tracker) CatchUp(ctx context.Context) {
	t.mu.Lock()
	dnsTap := t.dnsTap
	t.mu.Unlock()
	if dnsTap != nil {
		ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
		defer cancel()
		dnsTap.CatchUp(ctx)
	}
}

// maxOtherDomains limits flow.Endpoint.OtherDomains.
const maxOtherDomains = 16

// NamesOf returns the names that a local pod has resolved to an IP, as the fields of a flow record's destination. It
// prefers an answer that was valid at the given time.
func (t *Tracker) NamesOf(pod, address netip.Addr, at time.Time) flow.Endpoint {
	t.mu.Lock()
	defer t.mu.Unlock()
	answers := map[string]answerTimes{}
	if client, isMonitored := t.monitoredPods[pod]; isMonitored && t.podCaches[client.Interface] != nil {
		for answer, times := range t.podCaches[client.Interface].recentAnswers {
			if answer.address == address && isPlainHostname(string(answer.name)) {
				answers[string(answer.name)] = times
			}
		}
	}
	queried := slices.SortedFunc(maps.Keys(answers), func(a, b string) int { return answers[b].queriedAt.Compare(answers[a].queriedAt) })
	if queried = slices.DeleteFunc(queried, func(name string) bool { return answers[name].queriedAt.IsZero() }); len(queried) == 0 {
		return flow.Endpoint{}
	}
	valid := slices.DeleteFunc(slices.Clone(queried), func(name string) bool { return at.After(answers[name].expiresAt) })
	name := append(slices.Clone(valid), queried...)[0]
	chain := namesInChain(answers, name)
	var others []string
	for _, other := range valid {
		if other = namesInChain(answers, other)[0]; !slices.Contains(chain, other) && len(others) < maxOtherDomains {
			others = append(others, other)
		}
	}
	slices.Sort(others)
	return flow.Endpoint{Domain: chain[0], Aliases: strings.Join(chain[1:], " "), OtherDomains: strings.Join(others, " ")}
}

// namesInChain returns the name that a client meant by a query, followed by the sorted other names in the CNAME chain.
// answers has the names of one IP.
func namesInChain(answers map[string]answerTimes, queried string) []string {
	chain := []string{queried}
	for name, times := range answers {
		// An alias that had expired was left out of the latest answer.
		if string(times.aliasOf) == queried && times.expiresAt.After(answers[queried].queriedAt) {
			chain = append(chain, name)
		}
	}
	// CoreDNS's autopath answers a query that has a search domain appended with a CNAME to the name that the client
	// meant.
	if i := slices.IndexFunc(chain, func(name string) bool { return strings.HasPrefix(queried, name+".") }); i >= 0 {
		chain[0], chain[i] = chain[i], chain[0]
	}
	slices.Sort(chain[1:])
	return chain
}

// AnswerExpired reports whether, at the given time, domain rules had stopped allowing new connections from a local pod
// to an IP that it had resolved a name to. It returns false if the answer is no longer stored.
func (t *Tracker) AnswerExpired(pod netip.Addr, name string, address netip.Addr, at time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	client, isMonitored := t.monitoredPods[pod]
	if cache := t.podCaches[client.Interface]; isMonitored && cache != nil {
		times, known := cache.recentAnswers[resolvedName{policy.Domain(name), address}]
		// The pod may have renewed the answer while no agent ran. Without a rule, nothing shows whether it did.
		mayBeRenewed := client.RecordOnly && !times.queriedAt.IsZero() && times.queriedAt.Before(cache.restoredAt) &&
			at.Sub(cache.restoredAt) < times.expiresAt.Sub(times.queriedAt)
		return known && at.After(times.expiresAt) && !mayBeRenewed
	}
	return false
}
