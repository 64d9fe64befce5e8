package trial

import (
	"context"
	"fmt"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/kube"
)

// checkCanBeKept returns an error if the arranged writes of a trial's start, or those that would keep the changed
// policies, need temporary objects that the agents or the API server refuse.
func (t *trial) checkCanBeKept(ctx context.Context, changed []*trialPolicy, start []write) error {
	keep, err := t.orderWrites(ctx, t.expiry, t.planKeep(changed))
	if err != nil {
		return err
	}
	writes := slices.Concat(start, keep)
	if err := t.checkDomainLimit(ctx, writes); err != nil {
		return err
	}
	for _, w := range writes {
		names := bridgedNames(w.object())
		if w.withdraws || len(names) == 0 {
			continue
		}
		if _, err := t.Dynamic(w.resource).Create(ctx, w.after, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}}); err != nil {
			return fmt.Errorf("combine %s in a temporary object: %w; apply them separately, or use kubectl apply", strings.Join(names, ", "), err)
		}
	}
	return nil
}

// checkDomainLimit returns an error if a write would take a namespace beyond its limit of domain names. Copies and
// bridges repeat names, and the agents close the rules that do not fit.
func (t *trial) checkDomainLimit(ctx context.Context, writes []write) error {
	counts := map[string]int{}
	for _, w := range writes {
		if w.layer() != namespaceLayer {
			continue
		}
		namespace, added := w.resource.Namespace, domainCount(w.after)-domainCount(w.before)
		if added == 0 {
			continue
		}
		if _, known := counts[namespace]; !known {
			err := t.Each(ctx, w.resource, func(u *unstructured.Unstructured) error {
				counts[namespace] += domainCount(u)
				return nil
			})
			if err != nil {
				return err
			}
		}
		counts[namespace] += added
		if added > 0 && counts[namespace] > policy.MaxNamespaceDomains {
			return fmt.Errorf("with the trial's temporary policies, namespace %s would list more than %d domain names: "+
				"apply fewer policies at once, or use kubectl apply", namespace, policy.MaxNamespaceDomains)
		}
	}
	return nil
}

// domainCount returns how much of its namespace's limit a NetworkPolicy can take from enforced policies. u may be nil.
func domainCount(u *unstructured.Unstructured) (n int) {
	var object networkingv1.NetworkPolicy
	if u == nil || runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &object) != nil {
		return 0
	}
	p, _ := kube.Translate(&object)
	if p.Egress == nil || p.Mode == policy.Audit {
		return 0
	}
	for _, rule := range *p.Egress {
		n += rule.DomainCount()
	}
	return n
}

// orderingHazards describes the writes of a trial's start for which neither the order nor a bridge is sure to help.
func (t *trial) orderingHazards(writes []write) (hazards []string) {
	for _, w := range writes {
		hasOther := func(matches func(write) bool) bool {
			return slices.ContainsFunc(writes, func(other write) bool {
				return baseName(other.name().String()) != baseName(w.name().String()) && matches(other)
			})
		}
		isPolicy := func(other write) bool { return other.layer() != firewallLayer }
		isLowerTier := func(other write) bool { return isPolicy(other) && other.layer() != adminLayer }
		hasList := func(other write) bool { return specField[[]any](other.object(), "management", "from") != nil }
		hasPorts := specField[[]any](w.object(), "management", "ports") != nil
		replacesTrial := windowOf(w.before).Until.After(t.startedAt) && !hasSameContent(w.before, w.after)
		var hazard string
		switch {
		case w.layer() == adminLayer && slices.ContainsFunc(allRules(w.object()), isPassRule) && hasOther(isLowerTier):
			hazard = "passes connections to a tier that changes too"
		case w.isClusterPolicy() && replacesTrial && hasOther(isPolicy):
			hazard = "replaces a version that is still on trial"
		case hasList(w) && hasOther(hasList), hasPorts && hasOther(func(other write) bool { return !isPolicy(other) }):
			hazard = "may share its management ports with another NodeFirewall that changes"
		default:
			continue
		}
		hazards = append(hazards, baseName(w.name().String())+" "+hazard)
	}
	return slices.Compact(hazards)
}

func isPassRule(rule any) bool {
	fields, _ := rule.(map[string]any)
	return fields["action"] == "Pass"
}
