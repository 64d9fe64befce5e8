package fqdn

import (
	"context"
	"net/netip"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/fqdn/dns"
	"github.com/kithnet/kith/policy/ruleset"
)

const (
	// ttlGrace is added to each record's TTL, because a pod may connect some time after it resolved the name.
	ttlGrace = time.Minute
	// maxTTL caps the TTL of a DNS record.
	maxTTL = 24 * time.Hour
	// maxElementsPerResponse limits the time that one response takes, during which the responses to other pods wait.
	// Each IP in a response is one element for each domain that its name, or a name in its CNAME chain, matches.
	maxElementsPerResponse = 1024
)

func lifetimeOf(record dns.Record) time.Duration { return min(record.TTL, maxTTL) + ttlGrace }

// writeBatch collects the elements of one or more pods for a single write to the kernel.
type writeBatch struct {
	timeouts map[ruleset.ElementChange]time.Duration
	caches   map[ruleset.ElementChange]*podCache // the cache that has each element, if any
}

func newWriteBatch() writeBatch {
	return writeBatch{map[ruleset.ElementChange]time.Duration{}, map[ruleset.ElementChange]*podCache{}}
}

func (b writeBatch) add(cache *podCache, e ruleset.ElementChange, timeout time.Duration) {
	b.timeouts[e], b.caches[e] = timeout, cache
}

// write adds the elements of a batch to the kernel, and marks them as written.
func (t *Tracker) write(ctx context.Context, b writeBatch) error {
	for e, cache := range b.caches {
		if _, exists := cache.entries[e]; !exists { // evicted for a later element of the same batch
			delete(b.timeouts, e)
			delete(b.caches, e)
		}
	}
	if len(b.timeouts) == 0 {
		return nil
	}
	if err := t.sets.AddWithTimeout(ctx, b.timeouts); err != nil {
		return err
	}
	for e, cache := range b.caches {
		cache.markWritten(e)
	}
	return nil
}

// learn stores e in a pod's cache if the limits allow it, and adds it to batch if the kernel needs it.
func (t *Tracker) learn(batch writeBatch, cache *podCache, e ruleset.ElementChange, now time.Time, lifetime time.Duration) {
	if !t.makeRoom(cache, e, now) {
		cache.rejectedCount++
		return
	}
	if _, known := cache.entries[e]; !known {
		t.countNewIP(e)
	}
	if timeout, missing := cache.add(e, now, lifetime); missing {
		batch.add(cache, e, timeout)
	}
}

// handleResponse adds the IPs in a DNS response to the pod's sets. The tap calls it before it delivers the response.
func (t *Tracker) handleResponse(ctx context.Context, pod netip.Addr, records []dns.Record) {
	t.mu.Lock()
	defer t.mu.Unlock()
	client, isMonitored := t.monitoredPods[pod]
	if !isMonitored {
		return
	}
	now, batch := time.Now(), newWriteBatch()
	cache := t.cacheOf(client, now)
	cache.recentAnswers.record(records, now)
	t.markUnsaved()
	// A response may have thousands of records, but has few names, so each name is compared with the domains only once.
	byName, budget := map[policy.Domain]compile.DNSClient{}, maxElementsPerResponse
	for _, record := range records {
		if budget <= 0 {
			cache.rejectedCount++
			continue
		}
		if _, known := byName[record.Name]; !known {
			byName[record.Name] = matchingName(client, record.Name)
		}
		elements := byName[record.Name].AnswerElements(record.Name, record.Address)
		for _, e := range elements[:min(len(elements), budget)] {
			t.learn(batch, cache, e, now, lifetimeOf(record))
		}
		budget -= len(elements)
	}
	cache.logRejected(t.log, pod, now)
	if err := t.write(ctx, batch); err != nil {
		t.log.Error("failed to add DNS-learned IPs to nftables", "pod", pod, "error", err)
	}
}

// matchingName returns a copy of client with only the domains that match name.
func matchingName(client compile.DNSClient, name policy.Domain) compile.DNSClient {
	matching := func(domains []policy.Domain) (out []policy.Domain) {
		for _, d := range domains {
			if d.Matches(name) {
				out = append(out, d)
			}
		}
		return out
	}
	client.Domains, client.NamespaceDomains = matching(client.Domains), matching(client.NamespaceDomains)
	return client
}

// Restore writes the learned elements to the kernel again, with their remaining lifetimes, after nftables sets have
// lost their contents. The function lost reports which sets are affected. Restore takes the lock for one namespace at a
// time, so that new DNS responses are delayed only briefly.
func (t *Tracker) Restore(ctx context.Context, lost func(set string) bool) {
	t.mu.Lock()
	byNamespace := map[string]map[string]compile.DNSClient{}
	for _, client := range t.monitoredPods {
		if byNamespace[client.Namespace] == nil {
			byNamespace[client.Namespace] = map[string]compile.DNSClient{}
		}
		byNamespace[client.Namespace][client.Interface] = client
	}
	t.mu.Unlock()
	for namespace, pods := range byNamespace {
		if err := t.restorePods(ctx, pods, lost); err != nil {
			t.log.Error("failed to restore DNS-learned IPs in nftables", "namespace", namespace, "error", err)
		}
	}
}

// restorePods restores the elements of the given pods, which are keyed by interface.
func (t *Tracker) restorePods(ctx context.Context, pods map[string]compile.DNSClient, lost func(set string) bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	now, batch := time.Now(), newWriteBatch()
	for name, client := range pods {
		cache := t.podCaches[name]
		if cache == nil || !cache.hasEntriesIn(lost) {
			continue
		}
		setsInUse := map[string]bool{}
		for _, set := range client.Sets() {
			setsInUse[set] = true
		}
		for e, timeout := range cache.entriesToRestore(now, lost, setsInUse) {
			batch.add(cache, e, timeout)
		}
	}
	return t.write(ctx, batch)
}
