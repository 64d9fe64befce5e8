package fqdn

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/dns"
	"github.com/kithnet/kith/policy/ruleset"
)

// maxRecentAnswers limits the answers that are stored for one pod, and the elements that replaying them adds.
const maxRecentAnswers = 256

// recentAnswers holds the expiry time of a pod's latest DNS answers, whether or not a rule names them. It keeps expired
// answers too, because connections to their IPs may still be open.
type recentAnswers map[resolvedName]time.Time

type resolvedName struct {
	name    policy.Domain
	address netip.Addr
}

// record stores the records of a response. If the store is full, it first drops the half that expires first.
func (a recentAnswers) record(records []dns.Telling, now time.Time) {
	for _, one := range records[:min(len(records), maxRecentAnswers/2)] {
		key, until := resolvedName{one.Name, one.Address}, now.Add(lifetimeOf(one))
		if _, known := a[key]; !known && len(a) >= maxRecentAnswers {
			for _, old := range a.byExpiry()[:maxRecentAnswers/2] {
				delete(a, old)
			}
		}
		if until.After(a[key]) {
			a[key] = until
		}
	}
}

func (a recentAnswers) byExpiry() []resolvedName {
	return slices.SortedFunc(maps.Keys(a), func(x, y resolvedName) int { return a[x].Compare(a[y]) })
}

// replayAnswers applies the recent answers of each pod to the domains that its rules have gained compared with the
// listeners in before. The pod may still have an answer in its cache, or a connection to its IP, when a policy is
// created or leaves audit mode. t.mu must be held.
func (t *Tracker) replayAnswers(before map[netip.Addr]compile.Listener) {
	now, batch := time.Now(), newWriteBatch()
	for address, listener := range t.monitoredPods {
		if cache := t.podCaches[listener.Interface]; cache != nil && address == listener.Addresses[0] {
			listener.Domains = without(listener.Domains, before[address].Domains)
			listener.NamespaceDomains = without(listener.NamespaceDomains, before[address].NamespaceDomains)
			t.replayPod(batch, cache, listener, now)
		}
	}
	if err := t.write(context.Background(), batch); err != nil {
		t.log.Error("failed to add earlier DNS answers to nftables", "error", err)
	}
}

// replayPod adds to batch the elements for a pod's recent answers that match the domains of gained. An expired answer
// allows only established connections.
func (t *Tracker) replayPod(batch writeBatch, cache *podCache, gained compile.Listener, now time.Time) {
	if len(gained.Domains)+len(gained.NamespaceDomains) == 0 {
		return
	}
	budget := maxRecentAnswers
	for _, answer := range slices.Backward(cache.recentAnswers.byExpiry()) {
		remaining := cache.recentAnswers[answer].Sub(now)
		for _, e := range gained.Lessons(answer.name, answer.address) {
			if budget--; budget < 0 {
				return
			}
			if remaining > minRestoreLifetime {
				t.learn(batch, cache, e, now, remaining)
			} else {
				t.countNewIP(e)
				batch.timeouts[compile.OpenConnectionElement(e)] = ruleset.ActiveFor
			}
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
