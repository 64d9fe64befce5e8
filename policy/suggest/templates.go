package suggest

import (
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// Template is what a controller declares for each of its pods.
type Template struct {
	Labels map[string]string
	// Service is a StatefulSet's serviceName. StatefulSets of one release that share it are one workload.
	Service string
	// Ports are the declared and probed ports, without their names.
	Ports []identity.NamedPort
}

// withoutRuntimeLabels returns the pods of one namespace without the labels that another pod of the same workload may
// lack. A database sets its role as a label, so a new pod starts without that label, and a failover moves it.
func (cs *clusterSnapshot) withoutRuntimeLabels(pods []identity.Pod) []identity.Pod {
	namespace := pods[0].Namespace
	own := slices.DeleteFunc(slices.Clone(cs.Policies), func(p policy.Policy) bool {
		return p.Subject == nil || p.Namespace != "" && p.Namespace != namespace || cs.namespacePolicies[p.Key()]
	})
	out, siblings := slices.Clone(pods), cs.labelsOfSiblings(pods, own)
	for i, p := range pods {
		name := workloadName(p)
		template, hasTemplate := cs.templates[Target{namespace, name}]
		for key := range template.Labels {
			hasTemplate = hasTemplate && labels.Set(p.Labels).Has(key) // otherwise the pod is from an older template
		}
		mayHaveRole := isStatefulSet(name) || strings.HasPrefix(name, "Pod/")
		all := identity.WorkloadLabels(p.Labels)
		dropped := slices.DeleteFunc(slices.Collect(maps.Keys(all)), func(key string) bool {
			namesApplication := slices.Contains(applicationLabels(), key)
			if shared := siblings[name]; shared != nil && hasTemplate {
				return shared[key] == all[key]
			}
			if !hasTemplate {
				return !mayHaveRole || !isRole(all[key]) || namesApplication || len(all) == 1 || selectsByKey(own, key)
			}
			declared, isDeclared := template.Labels[key]
			// The pods of a renamed application keep the old name until they are replaced.
			return isDeclared && (declared == all[key] || namesApplication)
		})
		if len(dropped) > 0 {
			out[i].Labels = maps.Clone(p.Labels)
			maps.DeleteFunc(out[i].Labels, func(key, _ string) bool { return slices.Contains(dropped, key) })
			cs.labelsAtStart[p.Key()] = out[i].Labels
		}
	}
	return out
}

// selectsByKey reports whether a policy treats pods differently by a label. Such pods must not become one workload,
// whose policy would undo the stricter treatment.
func selectsByKey(policies []policy.Policy, key string) bool {
	return slices.ContainsFunc(policies, func(p policy.Policy) bool {
		requirements, _ := p.Subject.Requirements()
		return slices.ContainsFunc(requirements, func(q labels.Requirement) bool { return q.Key() == key })
	})
}

// siblingKey is equal for StatefulSets of which any can take over. An operator may use one serviceName for all of its
// installations, as Prometheus's does.
type siblingKey struct{ service, instance, release string }

// labelsOfSiblings returns the labels that a StatefulSet shares with its siblings, by kind/name, if they can be one
// workload. Siblings stay separate if a policy selects only some of them, or if their shared labels also match other
// pods, because one policy for all would then allow too much. pods and policies are those of one namespace.
func (cs *clusterSnapshot) labelsOfSiblings(pods []identity.Pod, policies []policy.Policy) map[string]map[string]string {
	namespace, groups, out := pods[0].Namespace, map[siblingKey][]identity.Pod{}, map[string]map[string]string{}
	for target, t := range cs.templates {
		if target.Namespace == namespace && t.Service != "" {
			key := siblingKey{t.Service, t.Labels["app.kubernetes.io/instance"], t.Labels["release"]}
			groups[key] = append(groups[key], identity.Pod{Name: target.Workload, Labels: t.Labels})
		}
	}
	for key, sets := range groups {
		if len(sets) == 1 {
			continue
		}
		shared := commonStableLabels(sets)
		selector := labels.SelectorFromSet(shared)
		isUnrelatedPod := func(p identity.Pod) bool {
			name := workloadName(p)
			isSibling := slices.ContainsFunc(sets, func(set identity.Pod) bool { return set.Name == name })
			return !isSibling && selector.Matches(labels.Set(p.Labels))
		}
		selectsOnlySome := func(p policy.Policy) bool {
			others := len(nonMatchingPods(sets, p.Subject))
			return others > 0 && others < len(sets)
		}
		if len(shared) == 0 || slices.ContainsFunc(pods, isUnrelatedPod) || slices.ContainsFunc(policies, selectsOnlySome) {
			cs.separateSiblings = append(cs.separateSiblings, Target{namespace, key.service})
			continue
		}
		for _, set := range sets {
			out[set.Name] = shared
		}
	}
	return out
}

// sharedService returns the serviceName that all controllers of a workload have, or "".
func (cs *clusterSnapshot) sharedService(w *workload) string {
	service := cs.templates[Target{w.namespace, w.controllerNames[0]}].Service
	if slices.ContainsFunc(w.controllerNames, func(name string) bool { return cs.templates[Target{w.namespace, name}].Service != service }) {
		return ""
	}
	return service
}

// isRole reports whether a label's value is a role that a failover can move to another pod.
func isRole(value string) bool {
	return slices.Contains([]string{"master", "primary", "leader", "replica", "slave", "standby", "secondary", "follower"}, value)
}
