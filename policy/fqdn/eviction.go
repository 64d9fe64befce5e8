package fqdn

import (
	"cmp"
	"slices"
	"time"

	"github.com/kithnet/kith/policy/ruleset"
)

const (
	// maxOfSet is how much all pods together may hold of one set: less than the kernel has room for, since what is over stays
	// there until the kernel collects it.
	maxOfSet = ruleset.LearnedSize - 1024
	// maxTakenBack is how much is taken back at a time, so that it is seldom looked for.
	maxTakenBack = 256
)

// share makes room for an answer in its set, and reports whether there is: where pods have filled a set, who holds the most of it
// gives to those who hold less, and what ends soonest goes first. Connections that are open go on.
func (t *Tracker) share(known *podAnswers, e ruleset.ElementChange, now time.Time) bool {
	if _, again := known.all[e]; again || t.held[e.Set] < maxOfSet {
		return true
	}
	most := known
	for _, s := range t.answers {
		if s.earliest.Before(now) {
			s.prune(now)
		}
		if s.held[e.Set] > most.held[e.Set] {
			most = s
		}
	}
	if t.held[e.Set] < maxOfSet {
		return true
	}
	more := most.held[e.Set] - known.held[e.Set]
	if more < 2 {
		return false
	}
	t.takeBack(most, e.Set, min(more/2, maxTakenBack))
	return true
}

// takeBack drops some of a pod's answers.
func (t *Tracker) takeBack(from *podAnswers, set string, n int) {
	var all []ruleset.ElementChange
	for e := range from.all {
		if e.Set == set {
			all = append(all, e)
		}
	}
	slices.SortFunc(all, func(a, b ruleset.ElementChange) int {
		return cmp.Or(from.all[a].until.Compare(from.all[b].until), cmp.Compare(a.Key.Low, b.Key.Low))
	})
	all = all[:min(n, len(all))]
	if err := t.sets.Forget(all); err != nil {
		t.log.Error("failed to remove a pod's DNS-learned IPs; they remain allowed until they expire", "set", set, "error", err)
	}
	for _, e := range all {
		from.drop(e)
	}
	from.refused += len(all)
}
