package diff

import (
	"slices"
	"testing"

	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

func TestCompareBackendsAgreesWithReferenceEvaluator(t *testing.T) {
	changes := 0
	for seed := range testscale.Seeds(t, 150) {
		r := random.New(seed)
		c := random.Cluster(r)
		c.DNSAnswers = nil
		owners := newSnapshot(policy.Cluster{Pods: c.Pods}, nil).podByAddr
		before, after := random.Flow(r, c), random.Flow(r, c)
		after.Destination = before.Destination
		server := owners[before.Destination]
		if server == nil || before.Port == 0 || after.Port == 0 {
			continue
		}
		result := CompareBackends(c, c, Backend{server, before.Protocol, before.Port}, Backend{server, after.Protocol, after.Port})
		for source, client := range owners {
			if client == server || source.Is4() != before.Destination.Is4() {
				continue
			}
			before.Source, after.Source = source, source
			allowed := policy.Decide(c, after).Allowed
			want := policy.Decide(c, before).Allowed != allowed
			got := slices.ContainsFunc(result.Lines, func(l Line) bool {
				for from := range l.pairs() {
					if from.pods[1] == client {
						return l.Allowed == allowed && (l.Family == "" || l.Family == familyName(familyIndex(source)))
					}
				}
				return false
			})
			if got != want {
				t.Fatalf("seed %d: %+v becomes %+v: got a line: %t, want one: %t", seed, before, after, got, want)
			}
			if want {
				changes++
			}
		}
	}
	if changes == 0 {
		t.Error("got no changed verdict, want some")
	}
}
