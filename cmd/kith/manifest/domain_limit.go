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
	for _, p := range slices.Concat(r.objects.cluster.Policies, r.objects.cluster.Audited) {
		for _, problem := range policykube.DomainLimitProblems(p) {
			at, before := r.objects.domainPolicyLocations[p.Key()], len(r.decoder.validationErrors)
			r.decoder.addFieldError(at, problem.Field, problem.Message+"; "+problem.Fix)
			r.objects.refused[p.Key()] = cmp.Or(r.objects.refused[p.Key()], problem.Field+": "+problem.Message+"; "+problem.Fix)
			if at.fromAPIServer {
				r.decoder.downgradeToNotes(before)
			}
		}
	}
}

// recordDomainPolicy saves the location of a policy for reportDomainLimit, if it has domain names. stored is the
// policy's metadata.
func (o *objectSet) recordDomainPolicy(at objectLocation, p policy.Policy, stored metav1.Object) {
	if p.NamesDomains() {
		at.fromAPIServer = at.fromAPIServer || isFromAPIServer(stored)
		o.domainPolicyLocations[p.Key()] = at
	}
}
