package fqdn

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/fqdn/dns"
	"github.com/kithnet/kith/policy/ruleset"
)

// sizeLimitedSets is a fake SetWriter with the kernel's limit on set size. It keeps expired elements until the test
// clears them.
type sizeLimitedSets map[string]map[ruleset.ElementChange]time.Time

func (sizeLimitedSets) RemainingTimeouts(string) (map[ruleset.ElementChange]time.Duration, error) {
	return nil, nil
}

func (s sizeLimitedSets) AddWithTimeout(_ context.Context, elements map[ruleset.ElementChange]time.Duration) error {
	for e, lifetime := range elements {
		set := s[e.Set]
		if set == nil {
			set = map[ruleset.ElementChange]time.Time{}
			s[e.Set] = set
		}
		if _, there := set[e]; !there && len(set) >= ruleset.DynamicSetSize {
			return errors.New("the set is full")
		}
		set[e] = time.Now().Add(lifetime)
	}
	return nil
}

func (s sizeLimitedSets) Delete(elements []ruleset.ElementChange) error {
	for _, e := range elements {
		delete(s[e.Set], e)
	}
	return nil
}

// TestFullSetEvictsFromPodsWithMostEntries checks that pods with few entries can still learn all their IPs after other
// pods have filled a set, and that the pods that filled it can learn again once their entries expire.
//
//kith:norace
func TestFullSetEvictsFromPodsWithMostEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const domain, pods, greedy = policy.Domain("*.example.com"), 24, 20
		p := sizeLimitedSets{}
		tracker := New(slog.New(slog.DiscardHandler), p, nil)
		clients := map[netip.Addr]compile.DNSClient{}
		at := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 244, 1, byte(i)}) }
		for i := range pods {
			clients[at(i)] = compile.DNSClient{Interface: fmt.Sprint("kith", i), Namespace: fmt.Sprint("n", i), Addresses: []netip.Addr{at(i)}, Domains: []policy.Domain{domain}}
		}
		tracker.SetClients(clients)
		countLearned := func(pod int, records []dns.Record) (n int) {
			for _, x := range records {
				if _, ok := p[compiletest.AnswerElement(domain, at(pod), x.Address).Set][compiletest.AnswerElement(domain, at(pod), x.Address)]; ok {
					n++
				}
			}
			return n
		}
		for i := range greedy {
			for start := 0; start < maxEntriesPerPod; start += 64 {
				tracker.handleResponse(t.Context(), at(i), manyRecords(start, 64))
			}
		}
		for i := greedy; i < pods; i++ {
			for _, records := range [][]dns.Record{manyRecords(0, 500), manyRecords(1000, 1)} {
				if tracker.handleResponse(t.Context(), at(i), records); countLearned(i, records) != len(records) {
					t.Fatalf("pod %d learned %d IPs, want %d", i, countLearned(i, records), len(records))
				}
			}
		}
		for i := range greedy {
			if n := countLearned(i, manyRecords(0, maxEntriesPerPod)); n < 2500 || tracker.podCaches[fmt.Sprint("kith", i)].counts.bySet[compiletest.AnswerElement(domain, at(i), at(i)).Set] != n {
				t.Errorf("greedy pod %d has %d IPs and counts %v, want at least 2500 and a matching count", i, n, tracker.podCaches[fmt.Sprint("kith", i)].counts.bySet)
			}
		}
		time.Sleep(ttlGrace + time.Second)
		for _, set := range p {
			clear(set) // simulate the kernel's garbage collection
		}
		if resolveMany(t, tracker, at(0), manyRecords(0, maxEntriesPerPod)); countLearned(0, manyRecords(0, maxEntriesPerPod)) != maxEntriesPerPod {
			t.Errorf("after expiry, a pod learned %d IPs, want maxEntriesPerPod", countLearned(0, manyRecords(0, maxEntriesPerPod)))
		}
		tracker.SetClients(nil)
		if len(tracker.counts.bySet)+len(tracker.podCaches)+len(tracker.namespaceCaches) > 0 {
			t.Errorf("without pods: got counts %v, want none and no caches", tracker.counts)
		}
	})
}
