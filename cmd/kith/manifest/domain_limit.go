package manifest

import (
	"cmp"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/policy"
	policykube "github.com/kithnet/kith/policy/kube"
)

// reportDomainLimit reports the rules that exceed their namespace's limit of domain names, which is known only after
// all policies have been read. That is an error in a manifest, and a note for a policy that is already in a cluster.
func (r *reader) reportDomainLimit() {
	for _, p := range slices.Concat(r.cluster.Policies, r.cluster.Audited) {
		for _, problem := range policykube.DomainLimitProblems(p) {
			at, before := r.domainPolicyLocations[p.Key()], len(r.validationErrors)
			r.addFieldError(at, problem.Field, problem.Message+"; "+problem.Fix)
			r.refused[p.Key()] = cmp.Or(r.refused[p.Key()], problem.Field+": "+problem.Message+"; "+problem.Fix)
			if at.fromAPIServer {
				r.downgradeToNotes(before)
			}
		}
	}
}

// recordDomainPolicy saves the location of a policy for reportDomainLimit, if it has domain names. stored is the
// policy's metadata.
func (r *reader) recordDomainPolicy(at objectLocation, p policy.Policy, stored metav1.Object) {
	if p.NamesDomains() {
		at.fromAPIServer = at.fromAPIServer || isFromAPIServer(stored)
		r.domainPolicyLocations[p.Key()] = at
	}
}
