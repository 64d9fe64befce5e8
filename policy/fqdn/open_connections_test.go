package fqdn

import (
	"context"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/fqdn/dns"
	"github.com/kithnet/kith/policy/ruleset"
)

// connectingSets is a SetWriter for pods that connect to every IP that they learn. It stores the elements
// of the sets of open connections, with the time at which they expire.
type connectingSets map[ruleset.ElementChange]time.Time

func (s connectingSets) AddWithTimeout(_ context.Context, elements map[ruleset.ElementChange]time.Duration) error {
	for e := range elements {
		s[compile.OpenConnectionElement(e)] = time.Now().Add(ruleset.DynamicSetTimeout)
	}
	return nil
}

func (s connectingSets) Delete(elements []ruleset.ElementChange) error {
	for _, e := range elements {
		delete(s, e)
	}
	return nil
}

func (s connectingSets) RemainingTimeouts(string) (map[ruleset.ElementChange]time.Duration, error) {
	out := map[ruleset.ElementChange]time.Duration{}
	for e, until := range s {
		out[e] = time.Until(until)
	}
	return out, nil
}

// TestNamespaceCannotFillSharedSetOfOpenConnections checks that a namespace that keeps connecting to new IPs loses its
// own longest idle elements, and not the even older one of another namespace.
func TestNamespaceCannotFillSharedSetOfOpenConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sets := connectingSets{}
		tracker := trackerWithPods(sets, "victim", "greedy", "deleted")
		tracker.openTap = func(dns.ResponseFunc, func(dns.MissedResponse)) (DNSTap, error) {
			return filterRecordingTap{make(chan dns.CaptureFilter, 8)}, nil
		}
		for _, pod := range []int{0, 2} {
			resolveMany(t, tracker, podIP(pod), manyRecords(0, 1))
		}
		remainingPods := maps.Clone(tracker.monitoredPods)
		delete(remainingPods, podIP(2))
		tracker.SetClients(remainingPods)
		go func() { _ = tracker.Run(t.Context()) }()
		const total = maxOpenPerNamespace + trimInterval
		for records := range slices.Chunk(manyRecords(0, total), maxEntriesPerPod) {
			time.Sleep(2 * ttlGrace)
			for response := range slices.Chunk(records, maxElementsPerResponse) {
				tracker.handleResponse(t.Context(), podIP(1), response)
				synctest.Wait()
			}
		}
		has := func(pod, index int) bool {
			_, found := sets[compile.OpenConnectionElement(compiletest.AnswerElement("*.example.com", podIP(pod), manyRecords(index, 1)[0].Address))]
			return found
		}
		if len(sets) != maxOpenPerNamespace+1 || has(1, 0) || !has(1, total-1) {
			t.Errorf("got %d elements, want the latest %d of the greedy namespace and one more", len(sets), maxOpenPerNamespace)
		}
		if !has(0, 0) || has(2, 0) {
			t.Errorf("kept the element of the other namespace: %t, and of a deleted pod: %t; want only the first", has(0, 0), has(2, 0))
		}
	})
}
