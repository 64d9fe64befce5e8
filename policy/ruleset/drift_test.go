package ruleset

import (
	"slices"
	"testing"
)

// TestDriftReportDescribesOnlyExternalChanges checks that Transaction.DescribeDrift reports each change by another
// process by object name, and leaves out Kith's own pending changes.
func TestDriftReportDescribesOnlyExternalChanges(t *testing.T) {
	key := func(last byte) Key { return Key{Low: string([]byte{10, 244, 1, last})} }
	table := func(change func(Ruleset)) Ruleset {
		r := Ruleset{Sets: map[string]*Set{}, Chains: map[string]*Chain{"forward": {ChainSpec: ChainSpec{Name: "forward"}, Rules: []Rule{{Exprs: []Expr{Counter{}}}}}}}
		for _, name := range []string{MapIdentity4, SetSubjects4} {
			r.Sets[name] = &Set{SetSpec: SpecOf(name), Elements: map[Key]Value{key(1): {}, key(2): {}}}
		}
		change(r)
		return r
	}
	same := func(Ruleset) {}
	for _, tt := range []struct {
		name             string
		have, last, want func(Ruleset)
		wantLines        []string
	}{
		{"nothing", same, same, same, nil},
		{"element added", func(r Ruleset) { r.Sets[MapIdentity4].Elements[key(3)] = Value{Priority: 7} }, same, same, []string{"element 10.244.1.3 : 0:7 of map identity4 was added"}},
		{"element deleted", func(r Ruleset) { delete(r.Sets[SetSubjects4].Elements, key(1)) }, same, same, []string{"element 10.244.1.1 of set subjects4 was deleted"}},
		{"element replaced", func(r Ruleset) { r.Sets[MapIdentity4].Elements[key(1)] = Value{Priority: 7} }, same, same, []string{"element 10.244.1.1 : 0:7 of map identity4 replaced another"}},
		{"rules", func(r Ruleset) { r.Chains["forward"].Rules = nil }, same, same, []string{"the rules of chain forward were changed"}},
		{"chain replaced", func(r Ruleset) { delete(r.Chains, "forward"); r.Chains["x"] = &Chain{ChainSpec: ChainSpec{Name: "x"}} }, same, same, []string{"chain forward was deleted", "chain x was added"}},
		{"set deleted", func(r Ruleset) { delete(r.Sets, MapIdentity4) }, same, same, []string{"map identity4 was deleted"}},
		{"set added", func(r Ruleset) { r.Sets["x"] = &Set{SetSpec: SetSpec{Name: "x"}} }, same, same, []string{"set x was added"}},
		{"all", func(r Ruleset) { clear(r.Chains); clear(r.Sets) }, same, same, []string{"the whole table was deleted or switched off"}},
		{"set type changed", func(r Ruleset) { r.Sets[MapIdentity4].Interval = true }, same, same, []string{"chains or sets were recreated with a different type"}},
		{"only pending changes", same, same, func(r Ruleset) {
			delete(r.Sets[SetSubjects4].Elements, key(1))
			r.Sets[MapIdentity4].Elements[key(3)] = Value{Priority: 7}
			r.Chains["forward"].Rules = nil
			r.Chains["x"] = &Chain{ChainSpec: ChainSpec{Name: "x"}}
			r.Sets["net4_1"] = &Set{SetSpec: SpecOf("net4_1"), Elements: map[Key]Value{key(1): {}}}
		}, nil},
		{"drift and pending changes", func(r Ruleset) { delete(r.Sets[SetSubjects4].Elements, key(1)) }, same, func(r Ruleset) {
			r.Sets[MapIdentity4].Elements[key(3)] = Value{Priority: 7}
		}, []string{"element 10.244.1.1 of set subjects4 was deleted"}},
	} {
		have, last, want := table(tt.have), table(tt.last), table(tt.want)
		if got := Diff(have, want).DescribeDrift(have, Diff(last, want)); !slices.Equal(got, tt.wantLines) {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.wantLines)
		}
	}
}
