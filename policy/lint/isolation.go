package lint

import (
	"slices"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// Unisolated names the workloads of one namespace that no policy isolates.
type Unisolated struct {
	Namespace string   `json:"namespace"`
	Workloads int      `json:"workloads"` // the number of all workloads in the namespace
	Ingress   []string `json:"ingress,omitempty"`
	Egress    []string `json:"egress,omitempty"`
	// HostNetwork has the workloads that no NetworkPolicy can isolate. The other lists omit them.
	HostNetwork []string `json:"hostNetwork,omitempty"`
}

func (u Unisolated) isSame(v Unisolated) bool {
	return u.Namespace == v.Namespace && u.Workloads == v.Workloads &&
		slices.Equal(u.Ingress, v.Ingress) && slices.Equal(u.Egress, v.Egress) && slices.Equal(u.HostNetwork, v.HostNetwork)
}

// summarizeIsolation counts the workloads, and lists those that are open.
func (l *linter) summarizeIsolation() {
	for _, namespace := range l.namespaceNames {
		if l.OnlyNamespace != "" && namespace != l.OnlyNamespace {
			continue
		}
		namesOf := func(keep func(pod) bool) []string { return workloadNames(filter(l.pods[namespace], keep)) }
		u := Unisolated{
			Namespace: namespace, Workloads: len(namesOf(pod.isActive)),
			Ingress:     namesOf(func(p pod) bool { return l.isOpen(p, policy.Ingress) }),
			Egress:      namesOf(func(p pod) bool { return l.isOpen(p, policy.Egress) }),
			HostNetwork: namesOf(func(p pod) bool { return p.isActive() && p.isHostNetwork() }),
		}
		l.report.Workloads += u.Workloads
		if len(u.Ingress)+len(u.Egress)+len(u.HostNetwork) > 0 {
			l.report.UnisolatedWorkloads = append(l.report.UnisolatedWorkloads, u)
		}
	}
}

// workloadNames returns each name once, although a workload has pods with different labels during a rollout.
func workloadNames(pods []pod) (names []string) {
	for _, p := range pods {
		names = append(names, p.workload.Object.Name)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (p pod) isActive() bool { return !p.workload.Finished }

// isOpen reports whether no policy restricts a direction of a workload. A policy that allows everything does not count,
// and a ClusterNetworkPolicy counts if it denies a pod that it does not know. The result is false if it is unknown.
func (l *linter) isOpen(p pod, d policy.Direction) bool {
	unknownPod := pod{Pod: identity.Pod{Namespace: "*"}, namespaceLabels: map[string]string{identity.NameLabel: "*"}}
	s := connectionSide{d, p, unknownPod, anyPort(identity.TCP)}
	mayBeSelected := func(f ForeignPolicy) bool {
		f.OnlyHosts, f.OnlyDenies = false, false // such a policy isolates the pod too
		return s.isAffectedBy(f)
	}
	if !p.isActive() || p.isHostNetwork() || l.HasUnreadForeignPolicies || slices.ContainsFunc(l.ForeignPolicies, mayBeSelected) {
		return false
	}
	if len(s.isolating()) > 0 && !slices.ContainsFunc(p.rules(d), allowsEverything) {
		return false
	}
	return s.decision().Allowed
}
