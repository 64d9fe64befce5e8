package fqdn

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/fqdn/dns"
	"github.com/kithnet/kith/policy/ruleset"
)

// maxRecentAnswers limits the answers that are stored for one pod, and the IPs that replaying them allows.
const maxRecentAnswers = 256

// recentAnswers holds a pod's latest DNS answers, whether or not a rule names them. It keeps expired answers too,
// because connections to their IPs may still be open.
type recentAnswers map[resolvedName]answerTimes

type resolvedName struct {
	name    policy.Domain
	address netip.Addr
}

type answerTimes struct {
	expiresAt time.Time
	queriedAt time.Time // zero if the pod has only received the name as the target of a CNAME
	// aliasOf is the name that the pod last queried to get this answer, if that was another name in the CNAME chain.
	aliasOf policy.Domain
}

// queriedName returns the name whose query led to an answer.
func (t answerTimes) queriedName(answer resolvedName) policy.Domain {
	return cmp.Or(t.aliasOf, answer.name)
}

// record stores the records of a response, which list the queried name before its CNAME targets.
func (a recentAnswers) record(records []dns.Record, now time.Time) {
	queried := map[netip.Addr]policy.Domain{}
	for _, record := range records[:min(len(records), maxRecentAnswers/2)] {
		key, until := resolvedName{record.Name, record.Address}, now.Add(lifetimeOf(record))
		times, known := a[key]
		if !known && len(a) >= maxRecentAnswers {
			a.dropHalf()
		}
		if until.After(times.expiresAt) {
			times.expiresAt = until
		}
		if queried[record.Address] == "" && isPlainHostname(string(record.Name)) {
			queried[record.Address], times.queriedAt = record.Name, now
		} else if queried[record.Address] != record.Name {
			times.aliasOf = queried[record.Address]
		}
		a[key] = times
	}
}

// dropHalf deletes half of the answers, starting with the names that have the most IPs, and with those of their IPs
// that expire first. A name whose IPs rotate therefore does not displace a database's name that was resolved once.
func (a recentAnswers) dropHalf() {
	answers, laterOfName, perName := a.byExpiry(), map[resolvedName]int{}, map[policy.Domain]int{}
	for _, answer := range slices.Backward(answers) {
		laterOfName[answer] = perName[answer.name]
		perName[answer.name]++
	}
	slices.SortStableFunc(answers, func(x, y resolvedName) int { return laterOfName[y] - laterOfName[x] })
	for _, answer := range answers[:len(answers)/2] {
		delete(a, answer)
	}
}

func (a recentAnswers) byExpiry() []resolvedName {
	return slices.SortedFunc(maps.Keys(a), func(x, y resolvedName) int { return a[x].expiresAt.Compare(a[y].expiresAt) })
}

// replayAnswers applies the recent answers of each pod to the domains that its rules have gained compared with the
// clients in before. The pod may still have an answer in its cache, or a connection to its IP, when a policy is
// created or leaves audit mode. t.mu must be held.
func (t *Tracker) replayAnswers(before map[netip.Addr]compile.DNSClient) {
	now, batch := time.Now(), newWriteBatch()
	for address, client := range t.monitoredPods {
		if slices.Index(client.Addresses, address) != 0 { // a dual-stack pod has two entries
			continue
		}
		was := before[address]
		if saved, found := t.takeSavedPod(client, now); found {
			was = saved
		}
		if cache := t.podCaches[client.Interface]; cache != nil {
			client.Domains = without(client.Domains, was.Domains)
			client.NamespaceDomains = without(client.NamespaceDomains, was.NamespaceDomains)
			t.replayPod(batch, cache, client, now)
		}
	}
	if err := t.write(context.Background(), batch); err != nil {
		t.log.Error("failed to add earlier DNS answers to nftables", "error", err)
	}
}

// replayPod adds to batch the elements for a pod's recent answers that match the domains of gained. An expired answer
// allows only established connections.
func (t *Tracker) replayPod(batch writeBatch, cache *podCache, gained compile.DNSClient, now time.Time) {
	if len(gained.Domains)+len(gained.NamespaceDomains) == 0 {
		return
	}
	budget := maxRecentAnswers
	for _, answer := range slices.Backward(cache.recentAnswers.byExpiry()) {
		remaining := cache.recentAnswers[answer].expiresAt.Sub(now)
		for _, e := range gained.AnswerElements(answer.name, answer.address) {
			if budget--; budget < 0 {
				return
			}
			if remaining > minRestoreLifetime {
				t.learn(batch, cache, e, now, remaining)
			}
			// A valid answer needs this element too, because an idle connection sends no packet that would add it.
			t.countNewIP(e)
			batch.timeouts[compile.OpenConnectionElement(e)] = ruleset.DynamicSetTimeout
		}
	}
}

// without returns the domains that are not in exclude, which must be sorted.
func without(domains, exclude []policy.Domain) (rest []policy.Domain) {
	if slices.Equal(domains, exclude) {
		return nil
	}
	for _, d := range domains {
		if _, found := slices.BinarySearch(exclude, d); !found {
			rest = append(rest, d)
		}
	}
	return rest
}
