package fqdn

import (
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/fqdn/dns"
)

func podIP(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 244, 1, byte(i)}) }

// trackerWithPods returns a Tracker that monitors one pod for each namespace in the list, with the IP podIP(index). A
// ClusterNetworkPolicy allows *.example.com to all of them.
func trackerWithPods(sets SetWriter, namespaces ...string) *Tracker {
	clients := map[netip.Addr]compile.DNSClient{}
	for i, namespace := range namespaces {
		clients[podIP(i)] = compile.DNSClient{
			Interface: fmt.Sprint("kith", i), Namespace: namespace, Addresses: []netip.Addr{podIP(i)}, Domains: []policy.Domain{"*.example.com"},
		}
	}
	tracker := New(slog.New(slog.DiscardHandler), sets, nil)
	tracker.SetClients(clients)
	return tracker
}

// TestNamespaceCannotEvictIPsOfAnother fills a shared set from namespaces with many small pods. The largest pod on the
// node is in a namespace that stays below its share, and must lose nothing.
//
//kith:norace
func TestNamespaceCannotEvictIPsOfAnother(t *testing.T) {
	const greedyPods, perGreedyPod, victimIPs = 9, 2000, 3000
	namespaces := []string{"victim", "victim"}
	for i := range 4 * greedyPods {
		namespaces = append(namespaces, fmt.Sprint("greedy", i/greedyPods))
	}
	tracker := trackerWithPods(&fakeSets{addedByTimeout: map[time.Duration]int{}}, namespaces...)
	resolveMany(t, tracker, podIP(0), manyRecords(0, victimIPs))
	for i := 2; i < len(namespaces); i++ {
		resolveMany(t, tracker, podIP(i), manyRecords(0, perGreedyPod))
		if n := tracker.namespaceCaches[namespaces[i]].counts.total; n > maxEntriesPerNamespace {
			t.Fatalf("%s has %d IPs, want at most %d", namespaces[i], n, maxEntriesPerNamespace)
		}
	}
	if n := tracker.counts.total; n < maxEntriesPerSet-maxEvictBatch || n > maxEntriesPerSet {
		t.Fatalf("the set has %d IPs, want it to be full at %d", n, maxEntriesPerSet)
	}
	resolveMany(t, tracker, podIP(1), manyRecords(0, 500))
	if first, second := len(tracker.podCaches["kith0"].entries), len(tracker.podCaches["kith1"].entries); first != victimIPs || second != 500 {
		t.Errorf("the other namespace's pods have %d and %d IPs, want %d and 500", first, second, victimIPs)
	}
	if n := len(tracker.podCaches[fmt.Sprint("kith", 1+greedyPods)].entries); n < perGreedyPod/2 {
		t.Errorf("the last pod of a full namespace has %d IPs, want its share", n)
	}
}

// TestResponseTeachesOnlyItsPod checks that two namespaces with the same name in their NetworkPolicies share no set.
func TestResponseTeachesOnlyItsPod(t *testing.T) {
	sets := sizeLimitedSets{}
	tracker := trackerWithPods(sets, "a", "b")
	clients := maps.Clone(tracker.monitoredPods)
	for address, client := range clients {
		client.Domains, client.NamespaceDomains = nil, client.Domains
		clients[address] = client
	}
	tracker.SetClients(clients)
	tracker.handleResponse(t.Context(), podIP(0), manyRecords(0, 3))
	if len(sets) != 1 || len(sets["dns4_a/.example.com"]) != 3 {
		t.Fatalf("got sets %v, want three elements in the set of namespace a", sets)
	}
	for e := range sets["dns4_a/.example.com"] {
		if !strings.HasPrefix(e.Key.Low, string(podIP(0).AsSlice())) {
			t.Errorf("got element %x, want the IP of the pod that received the response", e.Key.Low)
		}
	}
}

// nestedWildcards returns a DNS client with many wildcards that all match one name, and a response of the maximum size
// for that name.
func nestedWildcards() (compile.DNSClient, []dns.Record) {
	client, name := compile.DNSClient{Namespace: "a", Addresses: []netip.Addr{podIP(0)}}, policy.Domain("example")
	for range 28 {
		client.NamespaceDomains, name = append(client.NamespaceDomains, "*."+name), "x."+name
	}
	records := manyRecords(0, 250)
	for i := range records {
		records[i].Name = name
	}
	return client, records
}

func TestOneResponseWritesBoundedNumberOfElements(t *testing.T) {
	sets := &fakeSets{addedByTimeout: map[time.Duration]int{}}
	tracker := New(slog.New(slog.DiscardHandler), sets, nil)
	client, records := nestedWildcards()
	tracker.SetClients(map[netip.Addr]compile.DNSClient{podIP(0): client})
	tracker.handleResponse(t.Context(), podIP(0), records)
	if got := sets.addedByTimeout[ttlGrace]; got != maxElementsPerResponse {
		t.Errorf("wrote %d elements, want %d", got, maxElementsPerResponse)
	}
}

// BenchmarkResponse compares the most expensive response with a usual one, without the kernel's time.
func BenchmarkResponse(b *testing.B) {
	client, records := nestedWildcards()
	usual := []dns.Record{{Name: "x.example", Address: records[0].Address}}
	for name, response := range map[string][]dns.Record{"usual": usual, "worst": records} {
		b.Run(name, func(b *testing.B) {
			tracker := New(slog.New(slog.DiscardHandler), &fakeSets{addedByTimeout: map[time.Duration]int{}}, nil)
			tracker.SetClients(map[netip.Addr]compile.DNSClient{podIP(0): client})
			for b.Loop() {
				tracker.handleResponse(b.Context(), podIP(0), response)
			}
		})
	}
}
