package diffcmd

import (
	"fmt"
	"slices"

	"github.com/kithnet/kith/policy"
	policykube "github.com/kithnet/kith/policy/kube"
)

// domainLimitEffects returns the policies whose rules a change closes or reopens through the namespace's limit of
// domain names. An affected policy need not have changed itself. notes describes what is closed after the change.
func domainLimitEffects(before, after policy.Cluster) (affected []policy.Name, notes []string) {
	was := map[policy.Name][]policykube.Problem{}
	for _, p := range before.AllEnforced().Policies {
		was[p.Key()] = policykube.DomainLimitProblems(p)
	}
	for _, p := range after.AllEnforced().Policies {
		problems := policykube.DomainLimitProblems(p)
		if slices.Equal(problems, was[p.Key()]) {
			continue
		}
		affected = append(affected, p.Key())
		for _, problem := range problems {
			notes = append(notes, fmt.Sprintf("%s would not be enforced as it is written: %s: %s; %s", p.Key(), problem.Field, problem.Message, problem.Fix))
		}
	}
	return affected, notes
}
