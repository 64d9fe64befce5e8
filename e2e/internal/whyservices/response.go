package whyservices

import (
	"fmt"
	"maps"
	"slices"
)

// The verdicts of kith why, and the two further outcomes that a query can have.
const (
	passes, blocked, unclear = "passes", "stops", "unclear"
	dependsOnFamily, wrong   = "depends on the family", "wrong"
)

// response is the part of the JSON output of kith why that makes claims about connections.
type response struct {
	Verdict  string
	Families []familyVerdict
}

type familyVerdict struct{ Family, Verdict string }

func (a response) familiesDiffer() bool {
	has := func(verdict string) bool {
		return slices.ContainsFunc(a.Families, func(f familyVerdict) bool { return f.Verdict == verdict })
	}
	return has(passes) && has(blocked)
}

// check returns an error if a real connection contradicts the response. works has an entry for each family in which the
// client has an IP to connect to.
func (a response) check(exitCode int, primary string, works map[string]bool) error {
	if exitCode < 0 || exitCode != slices.Index([]string{passes, blocked, unclear}, a.Verdict) {
		return fmt.Errorf("got the verdict %q with exit code %d", a.Verdict, exitCode)
	}
	anyWorks := works[ipv4] || works[ipv6]
	switch {
	case a.Verdict == blocked && anyWorks:
		return fmt.Errorf("got %q, but a connection works", blocked)
	case a.Verdict == passes && !anyWorks:
		return fmt.Errorf("got %q, but no connection works", passes)
	case a.Verdict == passes && primary != "" && !works[primary]:
		return fmt.Errorf("got %q, but the primary family %s fails", passes, primary)
	}
	claims := map[string]string{}
	for family := range works {
		claims[family] = a.Verdict
	}
	for _, f := range a.Families {
		claims[f.Family] = f.Verdict
	}
	for _, family := range slices.Sorted(maps.Keys(claims)) {
		want := blocked
		if works[family] {
			want = passes
		}
		if got := claims[family]; got != unclear && got != want {
			return fmt.Errorf("got %q for %s, want %q", got, family, want)
		}
	}
	return nil
}

// outcome classifies a response that is not wrong.
func (a response) outcome() string {
	switch {
	case a.familiesDiffer():
		return dependsOnFamily
	case slices.ContainsFunc(a.Families, func(f familyVerdict) bool { return f.Verdict == unclear }):
		return unclear
	}
	return a.Verdict
}
