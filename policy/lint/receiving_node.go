package lint

import (
	"slices"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/frontend"
)

// checkReceivingNodes warns of the ports on which an outside client's verdict depends on the node that receives it.
func (l *linter) checkReceivingNodes() {
	if l.HasUnreadForeignPolicies {
		return
	}
	c := l.Cluster
	c.Pods = nil
	for _, namespace := range l.namespaceNames {
		for _, p := range l.pods[namespace] {
			hasForeignRules := slices.ContainsFunc(l.ForeignPolicies, connectionSide{direction: policy.Ingress, subject: p}.isAffectedBy)
			if !p.isHostNetwork() && !p.workload.Finished && !hasForeignRules {
				c.Pods = append(c.Pods, p.Pod)
			}
		}
	}
	for _, d := range frontend.NodeDependences(c, l.Frontends) {
		if l.PluginEvidence.mayEnforce(Cilium) {
			l.addUnknownFor(unknownOnCilium, l.syntheticPod(d.Namespace, nil))
			continue
		}
		l.add(Finding{
			Code: DependsOnNode, Location: l.Policies[d.Policies[0]].Locate("spec.ingress"), Message: d.Effect, Advice: d.Fix(),
			key: frontendKey{d.Service, d.Target}, policies: d.Policies,
		}, Object{"Service", d.Namespace, d.Service})
	}
}

// WarningsOfChange returns the warnings of after that are new, or that involve one of the changed policies.
func WarningsOfChange(before, after Input, changed []policy.Name) []Finding {
	warningsOf := func(in Input) []Finding {
		l := newLinter(in)
		l.checkReceivingNodes()
		return l.report.Warnings
	}
	old := warningsOf(before)
	return filter(warningsOf(after), func(f Finding) bool {
		isChanged := slices.ContainsFunc(f.policies, func(name policy.Name) bool { return slices.Contains(changed, name) })
		return isChanged || !slices.ContainsFunc(old, func(g Finding) bool { return g.id() == f.id() })
	})
}
