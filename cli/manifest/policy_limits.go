package manifest

import (
	"cmp"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/config/configvalues"
	"github.com/kithnet/kith/policy"
	policykube "github.com/kithnet/kith/policy/kube"
)

// applySizeLimit closes and reports the rules that take a policy over policy.maxElements. It runs after all files have
// been read, because any of them may set that limit.
func (r *reader) applySizeLimit() {
	for i, p := range r.objects.cluster.Policies {
		var problems []policykube.Problem
		r.objects.cluster.Policies[i], problems = policykube.ApplySizeLimit(p, r.maxElements())
		r.reportLimitProblems(p, problems)
	}
}

func (r *reader) maxElements() int {
	return cmp.Or(r.objects.maxElements, r.sourceMaxElements, policy.MaxElements)
}

// reportDomainLimit reports the rules that exceed their namespace's limit of domain names, which is known only after
// all policies have been read.
func (r *reader) reportDomainLimit() {
	for _, p := range slices.Concat(r.objects.cluster.Policies, r.objects.cluster.Audited) {
		r.reportLimitProblems(p, policykube.DomainLimitProblems(p))
	}
}

// reportLimitProblems records errors for a policy in a manifest, and notes for one that is already in a cluster.
func (r *reader) reportLimitProblems(p policy.Policy, problems []policykube.Problem) {
	for _, problem := range problems {
		src, before := r.objects.limitedPolicyLocations[p.Key()], len(r.decoder.validationErrors)
		r.decoder.addFieldError(src, problem.Field, problem.Message+"; "+problem.Fix)
		r.decoder.setOutcome(before, objectStored)
		r.objects.invalidPolicies[p.Key()] = cmp.Or(r.objects.invalidPolicies[p.Key()], problem.Field+": "+problem.Message+"; "+problem.Fix)
		if src.fromAPIServer {
			r.decoder.downgradeToNotes(before)
		}
	}
}

// recordLimitedPolicy saves the location of a policy that may exceed a limit. Other locations are not saved, because
// each one keeps its YAML in memory. stored is the policy's metadata.
func (o *objectSet) recordLimitedPolicy(src sourceObject, p policy.Policy, stored metav1.Object) {
	if _, closed := p.WithinSizeLimit(configvalues.MinElementLimit); len(closed) > 0 || p.HasDomainPeer() {
		src.fromAPIServer = src.fromAPIServer || isFromAPIServer(stored)
		o.limitedPolicyLocations[p.Key()] = src
	}
}
