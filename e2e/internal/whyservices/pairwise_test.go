package whyservices

import (
	"slices"
	"testing"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// whyImpossible returns the reason why no case can have both values of p, or "".
func whyImpossible(p Case) string {
	switch {
	case p[client] == outside && p.is(target, headless, externalName):
		return "an outside host cannot use the cluster's DNS"
	case p.is(target, pod, hostPort) && p[endpoints] == none:
		return "the pod is the target"
	case p.is(target, pod, hostPort) && p[internalPolicy]+p[serviceFamilies] != "":
		return "there is no Service"
	case p.is(target, pod, hostPort, clusterIP, headless, noSelector, externalName) && p[externalPolicy]+p[entryNode] != "":
		return "the target is not an external Service"
	case p[sourceRanges] != "" && !p.is(target, "", rangedLoadBalancer):
		return "the target has no source ranges"
	case p[targetForm] != "" && (p[sourceRanges] != "" || !p.is(target, "", pod, hostPort, clusterIP, nodePort, noSelector)):
		return "the target determines the form"
	}
	return ""
}

func TestCasesCoverEveryPossiblePairWithoutAnotherBlocker(t *testing.T) {
	cases := generate(fixture.Seed())
	t.Logf("%d cases", len(cases))
	for b := range feature {
		for a := range b {
			var p Case
			covers := func(c Case) bool {
				masked := slices.ContainsFunc(c.blockers(), func(o [2]dimension) bool { return p[o[0]] == "" || p[o[1]] == "" })
				return c[a] == p[a] && c[b] == p[b] && !masked
			}
			for _, p[a] = range a.values() {
				for _, p[b] = range b.values() {
					reason := whyImpossible(p)
					if got, want := slices.ContainsFunc(cases, covers), reason == ""; got != want {
						t.Errorf("%s: got covered %t, want %t. %s", p, got, want, reason)
					}
				}
			}
		}
	}
}
