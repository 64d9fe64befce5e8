package kube

import (
	"slices"
	"testing"

	"github.com/kithnet/kith/policy"
)

// TestPolicyChangeReplacesStoredProblems also checks that ProblemTracker.Replace returns only the new problems.
func TestPolicyChangeReplacesStoredProblems(t *testing.T) {
	var p ProblemTracker
	change := func(namespace, name, uid string, fields ...string) Change {
		c := Change{Name: policy.Name{Namespace: namespace, Name: name}, UID: uid}
		for _, field := range fields {
			c.Problems = append(c.Problems, Problem{c.Name, field, "wrong", "fix it"})
		}
		return c
	}
	for _, step := range []struct {
		change    Change
		wantNew   int
		wantEach  []string
		wantTotal int
	}{
		{change("shop", "b", "1", "x", "y"), 2, []string{"shop b 1 x: wrong; fix it; y: wrong; fix it"}, 2},
		{change("shop", "b", "1", "y", "z"), 1, []string{"shop b 1 y: wrong; fix it; z: wrong; fix it"}, 2},
		{change("", "a", "2", "x"), 1, []string{" a 2 x: wrong; fix it", "shop b 1 y: wrong; fix it; z: wrong; fix it"}, 3},
		{change("shop", "b", ""), 0, []string{" a 2 x: wrong; fix it"}, 1},
	} {
		if added := p.Replace(step.change); len(added) != step.wantNew {
			t.Errorf("%s: got new problems %v, want %d", step.change.Name, added, step.wantNew)
		}
		var got []string
		p.ForEachEvent(func(of policy.Name, uid, _, text string) {
			got = append(got, of.Namespace+" "+of.Name+" "+uid+" "+text)
		})
		if !slices.Equal(got, step.wantEach) || len(p.Problems()) != step.wantTotal {
			t.Errorf("%s: got %q, want %q and %d problems in total", step.change.Name, got, step.wantEach, step.wantTotal)
		}
	}
}
